"""A small shop: customers order over HTTP, and workers charge, invoice and ship the orders."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flask import Flask

from .extensions import db, jobs
from .models import create_tables
from .shop import shop


def create_app(config: Mapping[str, Any] | None = None) -> Flask:
    """Create the app. `config` overrides the FLASK_* environment variables, which override the defaults."""
    app = Flask(__name__)
    app.config.from_mapping(
        SECRET_KEY="dev",  # set FLASK_SECRET_KEY if others can reach the shop or its database
        SHOP_NAME="Lindgren & Sons",
        SHOP_BANK_TOKEN="dev",  # authenticates the bank's webhook; set FLASK_SHOP_BANK_TOKEN likewise
        SHOP_FOLDER=app.instance_path,
        SHOP_MAIL="mbox",  # or smtp://host:port
        SHOP_PRINT_SECONDS=0,  # how long the printer takes for an invoice
        SHOP_EXPORT_SECONDS=0,  # slows down each page of an export, so that you can watch it
        JOBS_ON_MISSING_COMMIT="raise",  # a view that forgets its commit responds with 500 instead of losing a job
        JOBS_POOLS={  # a slow report or export never delays an order
            "orders": {"queue": "default"},
            "reports": {"queue": "low", "processes": "0-2"},
        },
    )
    app.config.from_prefixed_env()
    app.config.from_mapping(config)

    folder = Path(app.config["SHOP_FOLDER"]).absolute()
    folder.mkdir(parents=True, exist_ok=True)
    app.config.setdefault("SQLALCHEMY_DATABASE_URI", f"sqlite:///{folder / 'shop.sqlite'}")

    db.init_app(app)
    jobs.init_app(app)
    app.register_blueprint(shop)
    app.register_blueprint(jobs.dashboard(), url_prefix="/ops")  # accessible only locally, with `flask run --debug`
    with app.app_context():
        create_tables()
        if db.engine.url.database not in (None, ":memory:"):  # an in-memory database would be lost
            db.engine.dispose()  # workers use less memory if no connection is left open
    return app
