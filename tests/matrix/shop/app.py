"""The app that every row of the test matrix runs."""

import os
import time

from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from flask_jobs import Job, Jobs, WithoutOverlapping

db = SQLAlchemy()
jobs = Jobs()


@jobs.model("order")
class Order(db.Model):
    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    email: Mapped[str] = mapped_column(String(100))
    invoiced_to: Mapped[str | None] = mapped_column(String(100))


@jobs.register("billing.send-invoice")
class SendInvoice(Job):
    def __init__(self, order: Order) -> None:
        self.order = order

    def middleware(self):
        return [WithoutOverlapping(f"order:{self.order.id}")]

    def handle(self) -> None:
        self.order.invoiced_to = self.order.email
        db.session.commit()


def create_app():
    app = Flask(__name__)
    app.config.update(SECRET_KEY="test", SQLALCHEMY_DATABASE_URI="sqlite:///shop.sqlite")
    app.config.from_prefixed_env()
    db.init_app(app)
    jobs.init_app(app)

    if "SHOP_MIGRATIONS" in os.environ:
        from flask_migrate import Migrate

        Migrate(app, db)
    else:
        with app.app_context():
            db.create_all()

    @app.post("/orders")
    def place_order():
        order = Order(email=request.form["email"])
        db.session.add(order)
        db.session.flush()
        if "work" in request.form:  # even sleep(0) would switch green threads while SQLite is locked
            time.sleep(float(request.form["work"]))
        jobs.dispatch(SendInvoice(order))
        db.session.commit()
        return {"id": order.id}, 201

    @app.post("/orders/<int:order_id>")
    def change_email(order_id):
        db.get_or_404(Order, order_id).email = request.form["email"]
        db.session.commit()
        return {}

    @app.post("/orders/<int:order_id>/invoices")
    def resend_invoice(order_id):
        order = db.get_or_404(Order, order_id)
        time.sleep(float(request.form["work"]))
        jobs.dispatch(SendInvoice(order))
        return {}, 202

    @app.get("/orders/<int:order_id>")
    def show_order(order_id):
        return {"invoiced_to": db.get_or_404(Order, order_id).invoiced_to}

    return app
