"""The option ``--json``, which prints a command's typed result. docs/reference/json.md documents the keys."""

import dataclasses
import json
import math
from collections.abc import Mapping

import click
from pydantic.alias_generators import to_camel

JSON = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")


def print_json(result: object) -> None:
    """Prints a dataclass with all its fields, in camel case. The output is ASCII, so it cannot control a terminal."""
    click.echo(json.dumps(_to_plain(result), indent=2, allow_nan=False))


def _to_plain(value: object) -> object:
    if dataclasses.is_dataclass(value):
        return {to_camel(field.name): _to_plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return {key: _to_plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_to_plain(item) for item in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value
