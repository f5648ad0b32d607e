"""Settings for the user's code: which values they may have, and which of them each silo is told."""

import json
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any

from pydantic import Field, PlainValidator
from pydantic_core import PydanticCustomError

from umbel.manifest.errors import kind
from umbel.manifest.fields.scalars import ShortKey
from umbel.manifest.merging import merge

MAX_ENTRIES = 64
MAX_TEXT = 4096
MAX_BYTES = 16 * 1024  # all settings of a job together, as JSON
# Both are exact as floats, so a CustomResourceDefinition can express them.
LOWEST = -(2**63)
HIGHEST = 2**63 - 1024
SCALARS = bool | int | float | str


def checked(value: Any) -> Any:
    """Checks one value of ``config`` and everything in it. Raises what the manifest's reader turns into a Fault."""
    for count, (inside, each) in enumerate(_within(value, ())):
        # YAML's aliases make few bytes stand for very many values.
        words = _fault(each) if count < MAX_BYTES else ("contains too many values", "put larger data in the image")
        if words is not None:
            error_context = {"fault": words[0], "remedy": words[1], "inside": inside}
            raise PydanticCustomError("umbel", "{fault}; {remedy}", error_context)
    return value


def _within(value: Any, inside: tuple[str | int, ...]) -> Iterator[tuple[tuple[str | int, ...], Any]]:
    """Yields ``value`` and everything in it, each with its place."""
    yield inside, value
    if isinstance(value, Mapping | list):
        for key, inner in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from _within(inner, (*inside, key))


def _fault(value: Any) -> tuple[str, str] | None:
    """Returns what is wrong with a value itself, and the remedy."""
    if not isinstance(value, SCALARS | Mapping | list | None):
        return f"is {kind(value)}", "use a number, a string, a boolean, a list or a mapping, or remove it"
    if isinstance(value, float) and not math.isfinite(value):
        return f"{value} is not finite", "use a finite number"
    if isinstance(value, int | float) and not LOWEST <= value <= HIGHEST:
        return "does not fit into 64 bits", "use a smaller number or a string"
    if isinstance(value, str) and len(value) > MAX_TEXT:
        return f"has {len(value)} characters", f"keep it to {MAX_TEXT}; put larger data in the image"
    return None


Value = Annotated[Any, PlainValidator(checked, json_schema_input_type=SCALARS | list[Any] | dict[str, Any])]
Config = Annotated[Mapping[ShortKey, Value], Field(max_length=MAX_ENTRIES)]


@dataclass
class Settings:
    """The user's settings of a job.

    A silo receives only what `of` returns for it, and never the settings of other silos.

    Attributes:
        common: spec.app.config, with spec.data.
        own: The `config` of each silo, by the silo's name.
    """

    common: Mapping[str, Any]
    own: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)

    def of(self, silo: str) -> dict[str, Any]:
        return merge(self.common, self.own.get(silo, {}))


def size_of(settings: Mapping[str, Any]) -> int:
    """Returns the size of settings as JSON, in bytes."""
    text = json.dumps(settings, ensure_ascii=False, separators=(",", ":"))
    return len(text.encode("utf-8", "surrogatepass"))
