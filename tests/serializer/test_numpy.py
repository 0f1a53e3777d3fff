"""NumPy scalars are stored as the Python values that they represent."""

from __future__ import annotations

import datetime as dt
from typing import Any

import pytest

from flask_jobs import UnserializableJob
from tests.support.apps import InProcessShop


@pytest.fixture
def np(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "1")  # its threads would receive the signals of other tests
    return pytest.importorskip("numpy")


def received(shop: InProcessShop, value: object) -> object:
    seen: list[object] = []
    task = shop.jobs.task("take")(lambda value: seen.append(value))
    shop.jobs.run(task(value)).assert_done()
    return seen[0]


def test_scalars_arrive_as_exact_python_values(jobs_shop: InProcessShop, np: Any) -> None:
    pairs = [
        (np.bool_(False), False),
        (np.int8(0), 0),
        (np.uint64(2**64 - 1), 2**64 - 1),
        (np.float64(0.1), 0.1),
        (np.float32(0.1), 0.10000000149011612),
        (np.longdouble(0.5), 0.5),
        (np.str_("a\0"), "a\0"),
        (np.bytes_(b"a\0"), b"a\0"),
        (np.datetime64("2026-01-02"), dt.date(2026, 1, 2)),
        (np.datetime64("2026-01-02T03:04", "ns"), dt.datetime.fromisoformat("2026-01-02T03:04")),
        (np.timedelta64(2000, "ns"), dt.timedelta(microseconds=2)),
        ({np.int64(1): {np.int64(2)}, np.str_("$a"): 3}, {1: {2}, "$a": 3}),
    ]
    scalars, expected = zip(*pairs, strict=True)

    assert repr(received(jobs_shop, scalars)) == repr(expected)


def test_values_without_an_exact_equivalent_are_rejected(jobs_shop: InProcessShop, np: Any) -> None:
    class Metres(np.float64):
        pass

    task = jobs_shop.jobs.task("take")(lambda value: None)
    values = [np.datetime64(1, "ns"), np.datetime64("NaT", "s"), np.datetime64("2026-01"), np.datetime64("12026-01-01")]
    values += [np.timedelta64(1, "ns"), np.timedelta64(1, "M"), np.float32("nan"), np.complex64(1), np.void(b"a")]
    values += [np.array(1), np.array([1]), Metres(1)]
    if np.finfo(np.longdouble).eps < np.finfo(float).eps:
        values.append(np.longdouble(1) / 3)

    for value in values:
        with pytest.raises(UnserializableJob, match="value is"):
            jobs_shop.jobs.dispatch(task(value))


@pytest.mark.parametrize("registered", ["int64", "integer"])
def test_codec_takes_precedence(jobs_shop: InProcessShop, np: Any, registered: str) -> None:
    jobs_shop.jobs.codec(getattr(np, registered), "number", encode=int, decode=np.int64)
    value = {np.int64(1): np.int64(2)}

    assert repr(received(jobs_shop, value)) == repr(value)
