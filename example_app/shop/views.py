"""The shop over HTTP: pages for people, JSON for programs."""

from __future__ import annotations

import hmac
from typing import Any

import sqlalchemy as sa
from flask import Blueprint, abort, current_app, flash, jsonify, redirect, render_template, request, send_file, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import joinedload, selectinload

from flask_jobs import Batch, CancelStatus, JobInfo, JobState

from ..extensions import db, jobs
from ..models import Customer, Invoice, Order, OrderStatus, now
from ..money import euros
from ..payments import CARDS, METHODS
from . import documents, orders, statements, transfers
from .catalogue import PRODUCTS
from .exports import export_orders
from .jobs import daily_sales

DEFAULT_CARD = next(iter(CARDS))

shop = Blueprint("shop", __name__, template_folder="templates")
shop.add_app_template_filter(euros)


@shop.get("/")
def index() -> ResponseReturnValue:
    """Show the orders and their invoices, newest first."""
    everything = (joinedload(Order.customer), selectinload(Order.lines), joinedload(Order.invoice))
    newest_first = sa.select(Order).options(*everything).order_by(Order.id.desc()).limit(100)
    found = list(db.session.scalars(newest_first))
    if _wants_json():
        return jsonify([_as_json(order) for order in found])
    return render_template("shop/orders.html", orders=found, this_month=f"{now():%Y-%m}")


@shop.get("/orders/new")
def new_order() -> ResponseReturnValue:
    """Show the form for a new order."""
    return render_template(
        "shop/new_order.html", products=PRODUCTS, methods=METHODS, cards=CARDS, submitted={}, problems={}
    )


@shop.post("/orders")
def place_order() -> ResponseReturnValue:
    """Accept an order from the form or as JSON. Workers fulfil the order later."""
    try:
        order = orders.place(_from_json() if request.is_json else _from_form())
    except orders.InvalidOrder as error:
        return _validation_error(error)
    location = url_for(".show_order", order_id=order.id)
    if request.is_json:
        return jsonify(_as_json(order)), 201, {"Location": location}
    return redirect(location, code=303)


@shop.get("/orders/<int:order_id>")
def show_order(order_id: int) -> ResponseReturnValue:
    """Show one order and its jobs."""
    order = db.get_or_404(Order, order_id)
    if _wants_json():
        return jsonify(_as_json(order))
    return render_template("shop/order.html", order=order, order_jobs=orders.jobs_of(order))


@shop.post("/orders/<int:order_id>/cancel")
def cancel_order(order_id: int) -> ResponseReturnValue:
    """Cancel an unpaid order and its waiting jobs."""
    order = db.get_or_404(Order, order_id)
    if not orders.cancel(order):
        abort(409, f"This order is {order.status.value}: only orders that await a transfer can be cancelled.")
    return redirect(url_for(".show_order", order_id=order.id), code=303)


@shop.get("/orders/<int:order_id>/invoice")
def download_invoice(order_id: int) -> ResponseReturnValue:
    """Download an order's invoice, once it has been written."""
    invoice = db.get_or_404(Order, order_id).invoice
    if invoice is None or not invoice.printed:
        abort(404, "This order has no invoice yet.")
    return send_file(documents.invoice_path(invoice), mimetype="text/html", download_name=f"{invoice.number}.html")


@shop.post("/orders/<int:order_id>/return")
def take_back(order_id: int) -> ResponseReturnValue:
    """Record that a parcel was returned."""
    order = db.get_or_404(Order, order_id)
    if order.status is not OrderStatus.SHIPPED:
        abort(409, f"This order is {order.status.value}: only shipped orders can be returned.")
    order.status = OrderStatus.RETURNED
    db.session.commit()
    return redirect(url_for(".show_order", order_id=order.id), code=303)


@shop.post("/webhooks/bank")
def receive_transfer() -> ResponseReturnValue:
    """Record a transfer that the bank reports."""
    expected = f"Bearer {current_app.config['SHOP_BANK_TOKEN']}"
    if not hmac.compare_digest(request.headers.get("Authorization", "").encode(), expected.encode()):
        abort(401)
    match request.get_json():
        case {"id": str(payment), "order": int(order_id), "cents": int(cents)} if 0 < len(payment) <= 40:
            accepted = transfers.record_payment(db.get_or_404(Order, order_id), payment, cents)
        case _:
            abort(400, "Send an object with id, order and cents.")
    if not accepted:
        current_app.logger.warning("Refund transfer %r: order %d does not expect it.", payment, order_id)
    return {"accepted": accepted}  # 200 in both cases, because the bank repeats a webhook that fails


@shop.post("/customers/<int:customer_id>")
def correct_customer(customer_id: int) -> ResponseReturnValue:
    """Correct the country or the card of a customer."""
    customer = db.get_or_404(Customer, customer_id)
    country = request.form.get("country", customer.country).strip().upper()
    card = request.form.get("card", customer.card)
    if not (len(country) == 2 and country.isalpha()):
        abort(400, "Enter a two-letter country code, such as DE.")
    if card not in CARDS:
        abort(400, f"Choose one of these cards: {', '.join(CARDS)}.")
    customer.country, customer.card = country, card
    db.session.commit()
    return redirect(url_for(".index"), code=303)


@shop.post("/reports")
def order_report() -> ResponseReturnValue:
    """Dispatch a job that writes today's sales report. A second click shows the job that is already queued."""
    dispatched = jobs.dispatch(daily_sales(now().date()))
    if dispatched:
        flash(f"A worker will write the report (job {dispatched.id}).")
    else:
        flash(f"The report is already on its way (job {dispatched.holder}).")
    return redirect(url_for(".index"), code=303)


@shop.post("/statements")
def send_statements() -> ResponseReturnValue:
    """Send the statements of a month to all customers, and redirect to the page that shows the progress."""
    try:
        month = statements.month_of(request.form.get("month", ""))
    except ValueError:
        abort(400, "Enter the month as YYYY-MM, such as 2026-11.")
    batch = statements.send_all(month)
    return redirect(url_for(".show_statements", batch_id=batch.id), code=303)


@shop.get("/statements/<batch_id>")
def show_statements(batch_id: str) -> ResponseReturnValue:
    """Show the progress of the statements."""
    batch = jobs.find_batch(batch_id)
    if batch is None:
        abort(404, "This batch of statements does not exist or has expired.")
    if _wants_json():
        return jsonify(_batch_as_json(batch))
    return render_template("shop/statements.html", batch=batch.state())


@shop.post("/exports")
def start_export() -> ResponseReturnValue:
    """Start an export of all orders, and redirect to its page."""
    return redirect(url_for(".show_export", job_id=jobs.dispatch(export_orders()).id), code=303)


@shop.get("/exports/<job_id>")
def show_export(job_id: str) -> ResponseReturnValue:
    """Show the progress of an export, or the link to its file."""
    info = _find_export(job_id)
    export = {
        "id": job_id,
        "has_ended": info.has_ended,
        "status": _export_status(info),
        "fraction": info.progress.done / info.progress.total if info.progress and info.progress.total else 0,
        "url": url_for(".download_export", job_id=job_id) if info.state is JobState.DONE else None,
    }
    return export if _wants_json() else render_template("shop/export.html", export=export)


@shop.post("/exports/<job_id>/cancel")
def cancel_export(job_id: str) -> ResponseReturnValue:
    """Cancel an export, whether it is waiting or running."""
    if jobs.cancel(_find_export(job_id), running=True).status is CancelStatus.STOPPING:
        flash("Stopping the export.")
    return redirect(url_for(".show_export", job_id=job_id), code=303)


@shop.get("/exports/<job_id>/orders.csv")
def download_export(job_id: str) -> ResponseReturnValue:
    """Download a finished export."""
    info = _find_export(job_id)
    if info.state is not JobState.DONE:
        abort(404, "This export has not finished.")
    return send_file(documents.export_path(info.value), as_attachment=True, download_name="orders.csv")


def _find_export(job_id: str) -> JobInfo[str]:
    return jobs.find_job(job_id, of=export_orders) or abort(404, "There is no such export, or it has expired.")


def _export_status(info: JobInfo[str]) -> str:
    if info.state is JobState.FAILED:
        return "The export failed."
    if info.state is JobState.ENDED:
        return "The export was cancelled."
    if progress := info.progress:
        note = f" ({progress.message})" if progress.message else ""
        return f"Exported {progress.done:,.0f} of {progress.total:,.0f} orders{note}."
    return "Waiting for a worker." if info.state is JobState.WAITING else "Exported 0 orders."


def _from_form() -> orders.Request:
    form = request.form
    quantities = {key: form.get(f"quantity-{key}", "0") for key in PRODUCTS}
    return orders.read(
        name=form.get("name"),
        email=form.get("email"),
        country=form.get("country"),
        card=form.get("card", DEFAULT_CARD),
        method=form.get("method", "card"),
        quantities=quantities,
    )


def _from_json() -> orders.Request:
    body = request.get_json()
    if not isinstance(body, dict) or not isinstance(body.get("quantities"), dict):
        raise orders.InvalidOrder({"lines": 'Send an object with name, email, country and quantities, as {"tea": 2}.'})
    return orders.read(
        name=body.get("name"),
        email=body.get("email"),
        country=body.get("country"),
        card=body.get("card", DEFAULT_CARD),
        method=body.get("method", "card"),
        quantities=body["quantities"],
    )


def _validation_error(error: orders.InvalidOrder) -> ResponseReturnValue:
    if request.is_json:
        return jsonify(problems=error.problems), 400
    form = render_template(
        "shop/new_order.html",
        products=PRODUCTS,
        methods=METHODS,
        cards=CARDS,
        submitted=request.form,
        problems=error.problems,
    )
    return form, 400


def _wants_json() -> bool:
    return request.accept_mimetypes.best_match(["text/html", "application/json"]) == "application/json"


def _as_json(order: Order) -> dict[str, Any]:
    return {
        "id": order.id,
        "status": order.status.value,
        "customer": {"id": order.customer.id, "name": order.customer.name, "country": order.customer.country},
        "net_cents": order.net_cents,
        "payment": order.payment,
        "invoice": _invoice_as_json(order.invoice),
        "shipped_at": order.shipped_at.isoformat() if order.shipped_at else None,
    }


def _invoice_as_json(invoice: Invoice | None) -> dict[str, Any] | None:
    if invoice is None:
        return None
    mailed_at = invoice.mailed_at.isoformat() if invoice.mailed_at else None
    return {
        "number": invoice.number,
        "total_cents": invoice.total_cents,
        "printed": invoice.printed,
        "mailed_at": mailed_at,
    }


def _batch_as_json(batch: Batch) -> dict[str, Any]:
    state = batch.state()
    return {
        "name": state.name,
        "finished": state.finished_at is not None,
        "total": state.total,
        "pending": state.pending,
        "done": state.done,
        "failed": state.failed,
        "skipped": state.skipped,
    }
