"""The shop's pages, commands and jobs."""

from . import commands  # the blueprint gets its commands with this import
from .jobs import AskForReview, ChargeOrder, HoldOrder, SendInvoice, ShipOrder, clean_up, daily_sales, report_yesterday
from .statements import ReportStatements, SendStatement
from .transfers import AwaitTransfer
from .views import shop

__all__ = [
    "AskForReview",
    "AwaitTransfer",
    "ChargeOrder",
    "HoldOrder",
    "ReportStatements",
    "SendInvoice",
    "SendStatement",
    "ShipOrder",
    "clean_up",
    "commands",
    "daily_sales",
    "report_yesterday",
    "shop",
]
