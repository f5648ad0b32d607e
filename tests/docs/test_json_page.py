"""docs/reference/json.md lists exactly the keys that ``--json`` prints, with their types."""

import dataclasses
import re
from collections.abc import Iterator, Mapping, Sequence
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints

import pytest
from pydantic.alias_generators import to_camel

from umbel_operator.cli.agent.request_list import RequestList
from umbel_operator.cli.overview import HubSummary
from umbel_operator.cli.results.job_overview import JobOverview
from umbel_operator.cli.results.model_list import VolumeList
from umbel_operator.cli.silo_list import SiloList

from .text import ROOT

RESULTS = {
    "status JOB": JobOverview,
    "silo list": SiloList,
    "model list": VolumeList,
    "hub status": HubSummary,
    "agent pending": RequestList,
}
JSON_TYPES = {str: "string", int: "number", float: "number", bool: "boolean", Mapping: "object", Sequence: "array"}


def keys_of(form: Any, path: str = "") -> Iterator[tuple[str, str]]:
    """Yields the path and the JSON type of each value. A dataclass stands for its fields."""
    if dataclasses.is_dataclass(form):
        for name, hint in get_type_hints(form).items():
            yield from keys_of(hint, f"{path}.{to_camel(name)}".removeprefix("."))
    elif isinstance(form, UnionType):
        (inner,) = set(get_args(form)) - {NoneType}
        yield path, f"{JSON_TYPES[get_origin(inner) or inner]} or null"
        yield from (key for key in keys_of(inner, path) if key[0] != path)
    elif get_origin(form) is Sequence and dataclasses.is_dataclass(get_args(form)[0]):
        yield from keys_of(get_args(form)[0], f"{path}[]")
    else:
        yield path, JSON_TYPES[get_origin(form) or form]


@pytest.mark.parametrize("command", RESULTS)
def test_the_page_matches_the_types(command: str) -> None:
    page = (ROOT / "docs/reference/json.md").read_text("utf-8")
    section = page.partition(f"\n## `umbel {command}`\n")[2].partition("\n## ")[0]
    assert re.findall(r"(?m)^\| `(\S+)` \| ([a-z ]+) \|", section) == list(keys_of(RESULTS[command]))
