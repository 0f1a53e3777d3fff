"""The supported database clients, for tests that must hold on each of them."""

from tests.support.databases import MARIADB, POSTGRESQL

CLIENTS = {"psycopg": POSTGRESQL, "psycopg2": POSTGRESQL, "pg8000": POSTGRESQL, "pymysql": MARIADB}
POSTGRESQL_CLIENTS = [client for client, server in CLIENTS.items() if server == POSTGRESQL]


def with_client(url, client):
    return url.set(drivername=f"{url.get_backend_name()}+{client}")
