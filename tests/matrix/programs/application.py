"""The app that the programs share. Its database and its store come from the environment."""

import sqlite3
from pathlib import Path

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs


class ImpatientConnection(sqlite3.Connection):
    """Gives up on a lock almost at once. Some programs wait for their own write lock, which is never released."""

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **{**kwargs, "timeout": 0.005})


app = Flask(__name__, instance_path=str(Path.cwd()))
app.config.update(SECRET_KEY="test", SQLALCHEMY_DATABASE_URI="sqlite:///shop.sqlite")
app.config.from_prefixed_env()
if app.config["SQLALCHEMY_DATABASE_URI"].startswith("sqlite"):
    app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"connect_args": {"factory": ImpatientConnection}}
db = SQLAlchemy(app)
jobs = Jobs(app)


class Item(db.Model):
    __tablename__ = "items"

    id = db.Column(db.Integer, primary_key=True, autoincrement=False)
    stock = db.Column(db.Integer, nullable=False)
