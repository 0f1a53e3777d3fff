"""Pydantic models, paths, codecs for base classes, and advice for unsupported values."""

import dataclasses
import datetime as dt
import os
import sys
from decimal import Decimal
from pathlib import Path
from types import MappingProxyType, ModuleType
from typing import Any, Generic, Protocol, TypedDict, TypeVar, runtime_checkable

import pydantic
import pytest
from flask_babel import lazy_gettext
from werkzeug.datastructures import FileStorage

from flask_jobs import UnrebuildableJob, UnserializableJob
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop

T = TypeVar("T")


class Item(pydantic.BaseModel, extra="allow", frozen=True):
    price: Decimal = pydantic.Field(alias="unitPrice")
    link: pydantic.HttpUrl | None = None
    cls: Any = pydantic.Field(None, exclude=True)

    @pydantic.field_validator("price")
    @classmethod
    def add_fee(cls, price: Decimal) -> Decimal:
        return price + 1


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


Items = pydantic.RootModel[list[Item]]


def echo_task(shop: InProcessShop, kind: object) -> Any:
    def echo(value: kind) -> kind:
        return value

    return shop.jobs.task("echo", keep_result=60)(echo)


def round_trip(shop: InProcessShop, value: object) -> Any:
    dispatched = shop.jobs.dispatch(echo_task(shop, type(value))(value))
    shop.jobs.work_one().assert_done()
    return shop.jobs.find_job(dispatched).value


@pytest.mark.parametrize(
    "model",
    [
        Item(unitPrice="1.10", link="https://shop.example/a", cls=(dt.date(2030, 1, 1),), **{"$model": 1}),
        Page[Item](items=[Item(unitPrice=1)]),
        Items([Item(unitPrice=1)]),
    ],
)
def test_a_pydantic_model_round_trips(jobs_shop: InProcessShop, model: pydantic.BaseModel) -> None:
    restored = round_trip(jobs_shop, model)

    assert restored == model
    assert restored.model_dump(exclude_unset=True) == model.model_dump(exclude_unset=True)


def test_field_added_to_a_pydantic_model_requires_a_default(jobs_shop: InProcessShop) -> None:
    jobs = jobs_shop.jobs
    first, _ = jobs.dispatch_many([echo_task(jobs_shop, Item)(Item(unitPrice=1))] * 2)

    echo_task(jobs_shop, pydantic.create_model("Item", size=(int, 5)))
    jobs.work_one().assert_done()
    assert jobs.find_job(first).value.size == 5
    echo_task(jobs_shop, pydantic.create_model("Item", size=(int, ...)))
    jobs.work_one().assert_failed_with(UnrebuildableJob)


def define_invoice(monkeypatch: pytest.MonkeyPatch) -> tuple[Any, Any]:
    """Return fresh models with unresolved forward references, as a new process would import them."""
    module = ModuleType("invoices")
    monkeypatch.setitem(sys.modules, "invoices", module)
    source = """
from pydantic import BaseModel
class Invoice(BaseModel):
    lines: "list[Line]"
class Line(BaseModel):
    tax: "Tax"
class Tax(BaseModel):
    percent: int
"""
    exec(source, vars(module))
    return module.Invoice, module.Tax


def test_forward_references_are_resolved_without_prior_validation(
    jobs_shop: InProcessShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    invoice, _ = define_invoice(monkeypatch)
    dispatched = jobs_shop.jobs.dispatch(echo_task(jobs_shop, invoice)(invoice(lines=[{"tax": {"percent": 19}}])))

    invoice, tax = define_invoice(monkeypatch)
    echo_task(jobs_shop, invoice)
    jobs_shop.jobs.work_one().assert_done()

    assert jobs_shop.jobs.find_job(dispatched).value.lines[0].tax == tax(percent=19)


def test_paths_need_no_annotation(jobs_shop: InProcessShop) -> None:
    value = {Path("a"): [Path("/srv/ü\udcff.csv")]}

    assert round_trip(jobs_shop, value) == value


def test_cli_parses_pydantic_model_and_path_arguments(jobs_shop: InProcessShop) -> None:
    seen = []

    @jobs_shop.jobs.task("save", connection="sync")
    def save(item: Item, path: Path) -> None:
        seen.extend([item, path])

    command = ["dispatch", "save", "--field", 'item={"unitPrice": 1}', "--field", "path=2030"]
    jobs_shop.app.test_cli_runner().invoke(jobs_cli, command)

    assert seen == [Item(unitPrice=1), Path("2030")]


@pytest.mark.parametrize("base", [Path, os.PathLike])
def test_base_class_codec_is_used(jobs_shop: InProcessShop, base: type) -> None:
    jobs_shop.jobs.codec(base, "upload", lambda path: path.name, lambda name: Path("/uploads", name))

    assert round_trip(jobs_shop, Path("a.csv")) == Path("/uploads/a.csv")


def test_a_codec_applies_to_dict_keys(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.codec(pydantic.SecretStr, "secret", lambda secret: secret.get_secret_value(), pydantic.SecretStr)

    assert round_trip(jobs_shop, {pydantic.SecretStr("a"): 1}) == {pydantic.SecretStr("a"): 1}


def test_a_codec_for_dates_does_not_truncate_datetimes(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.codec(dt.date, "day", dt.date.toordinal, dt.date.fromordinal)

    assert round_trip(jobs_shop, dt.datetime(2030, 1, 1, 9)) == dt.datetime(2030, 1, 1, 9)


@dataclasses.dataclass
class Price:
    cents: int


@dataclasses.dataclass
class SalePrice(Price):
    discount: int = dataclasses.field(default=0, compare=False)


def test_inherited_codec_is_bypassed_if_it_would_drop_dataclass_fields(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.codec(Price, "price", lambda price: price.cents, SalePrice)

    assert round_trip(jobs_shop, SalePrice(1000, discount=300)).discount == 300


def test_inherited_date_codec_is_bypassed_for_a_datetime(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.codec(dt.date, "day", dt.date.toordinal, dt.datetime.fromordinal)

    assert round_trip(jobs_shop, dt.datetime(2030, 1, 1, 9)) == dt.datetime(2030, 1, 1, 9)


def test_an_inherited_codec_that_restores_all_fields_is_used(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.codec(Price, "price", dataclasses.astuple, lambda fields: SalePrice(*fields))

    dispatched = jobs_shop.jobs.dispatch(echo_task(jobs_shop, SalePrice)(SalePrice(1000, discount=300)))

    assert '"$codec":["price"' in jobs_shop.jobs.driver().find(dispatched.id).envelope.body


def test_an_inherited_codec_that_drops_fields_warns_if_there_is_no_alternative(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.codec(Price, "price", lambda price: price.cents, SalePrice)

    with pytest.warns(RuntimeWarning, match="'price' does not restore all fields of SalePrice"):
        jobs_shop.jobs.dispatch(echo_task(jobs_shop, Price)(SalePrice(1000, discount=300)))

    jobs_shop.jobs.work_one().assert_done()


def test_inapplicable_base_class_codec_raises(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.codec(pydantic.BaseModel, "model", dict, dict)

    with pytest.raises(UnserializableJob, match="codec 'model' of its base class"):
        round_trip(jobs_shop, Item(unitPrice=1))


class Address(TypedDict):
    city: str


class Closable(Protocol):
    def close(self) -> None: ...


@runtime_checkable
class Named(Protocol):
    name: str


@pytest.mark.parametrize("cls", [Address, Closable, Named])
def test_a_codec_for_a_typeddict_or_protocol_warns_and_affects_no_value(jobs_shop: InProcessShop, cls: type) -> None:
    with pytest.warns(UserWarning, match="codec 'needless' never applies") as warned:
        jobs_shop.jobs.codec(cls, "needless", dict, dict)
    value = {"address": Address(city="Paris"), "days": {dt.date(2030, 1, 1): {1}}}

    assert round_trip(jobs_shop, value) == value
    assert warned[0].filename == __file__


def test_error_for_an_unserializable_value_gives_type_specific_advice(jobs_shop: InProcessShop) -> None:
    echo = echo_task(jobs_shop, object)
    advice = {
        "Pass str": lazy_gettext("Hello"),
        "Pass dict": MappingProxyType({}),
        "Pass bytes": bytearray(),
        "Pass list": {}.values(),
        "Save the file": FileStorage(),
        "Annotate the field": Item(unitPrice=1),
    }

    for expected, value in advice.items():
        with pytest.raises(UnserializableJob, match=expected):
            jobs_shop.jobs.dispatch(echo(value))
