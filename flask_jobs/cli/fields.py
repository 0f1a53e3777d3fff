"""Parses job arguments from `--field` and `--json-fields`."""

from __future__ import annotations

import json
from collections.abc import Sequence

import click

from ..app_state import AppState
from ..operations.jobs.fields import FieldText, load_model


def read_fields(state: AppState, pairs: Sequence[str], json_fields: str | None) -> dict[str, object]:
    """Parse a job's fields, and load ``@model:key`` references. Plain values are converted by `make_job`."""
    fields = {} if json_fields is None else _json_object(json_fields)
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals or not name:
            raise click.BadParameter(f"{pair!r} does not have the form KEY=VALUE.", param_hint="--field")
        if name in fields:
            raise click.BadParameter(f"The field {name!r} is given twice.", param_hint="--field")
        fields[name] = load_model(state, value) if value.startswith("@") else FieldText(value)
    return fields


def _json_object(text: str) -> dict[str, object]:
    try:
        fields = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise click.BadParameter(f"This is not valid JSON: {error}.", param_hint="--json-fields") from None
    if not isinstance(fields, dict):
        raise click.BadParameter("The fields must be a JSON object.", param_hint="--json-fields")
    return fields
