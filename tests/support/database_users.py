"""Creates databases as they are in production: with users who are not administrators, and a name that needs quotes."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import sqlalchemy as sa

from tests.support.databases import own_database, required_server, run_statements


@dataclass(frozen=True)
class DatabaseUsers:
    """The URLs of one database. `owner` may change its schema, and `app` may only read and write rows."""

    owner: sa.URL
    app: sa.URL


@contextmanager
def restricted_database(server: str | sa.URL) -> Iterator[DatabaseUsers]:
    """Create an empty database and its two users, and drop them afterwards."""
    admin = server if isinstance(server, sa.URL) else required_server(server)
    create = _on_postgresql if admin.get_backend_name() == "postgresql" else _on_mariadb
    with create(admin, f"jobs_{secrets.token_hex(4)}") as users:
        yield users


@contextmanager
def _on_postgresql(admin: sa.URL, name: str) -> Iterator[DatabaseUsers]:
    owner, app, schema = f"{name}_owner", f"{name}_app", '''"Shop's ""EU"" 1.0 :live 100%"'''
    run_statements(admin, *(f"CREATE ROLE {user} LOGIN PASSWORD '{name}'" for user in (owner, app)))
    try:
        with own_database(admin, name, search_path=schema) as url:
            run_statements(
                url,
                f"ALTER DATABASE {name} OWNER TO {owner}",
                f"REVOKE TEMPORARY ON DATABASE {name} FROM PUBLIC",
                f"CREATE SCHEMA {schema} AUTHORIZATION {owner}",
                f"GRANT USAGE ON SCHEMA {schema} TO {app}",
                f"ALTER DEFAULT PRIVILEGES FOR ROLE {owner} GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO {app}",
                f"ALTER DEFAULT PRIVILEGES FOR ROLE {owner} GRANT USAGE ON SEQUENCES TO {app}",
                f"ALTER ROLE {app} SET default_transaction_isolation = 'read committed'",
            )
            yield DatabaseUsers(*(url.set(username=user, password=name) for user in (owner, app)))
    finally:
        run_statements(admin, f"DROP ROLE {owner}, {app}")


@contextmanager
def _on_mariadb(admin: sa.URL, name: str) -> Iterator[DatabaseUsers]:
    owner, app, database = f"{name}_owner", f"{name}_app", f"{name}-Shop's `EU` 1.0 100%"
    quoted = f"`{database.replace('`', '``')}`"
    # An anonymous account for localhost would take precedence over an account for any host.
    accounts = {
        f"{user}@'{host}'": privileges
        for user, privileges in ((owner, "ALL"), (app, "SELECT, INSERT, UPDATE, DELETE"))
        for host in ("localhost", "%")
    }
    run_statements(admin, *(f"CREATE USER {account} IDENTIFIED BY '{name}'" for account in accounts))
    try:
        with own_database(admin, quoted) as url:
            run_statements(admin, *(f"GRANT {what} ON {quoted}.* TO {account}" for account, what in accounts.items()))
            yield DatabaseUsers(*(url.set(username=user, password=name, database=database) for user in (owner, app)))
    finally:
        run_statements(admin, f"DROP USER {', '.join(accounts)}")
