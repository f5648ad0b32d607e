"""How the status of a custom resource is declared, read and written.

A status is a tree of frozen dataclasses. A field's key in JSON is its name in camel case, and its `Doc` becomes its
entry in the CustomResourceDefinition. The API server enforces the limits in a `Doc`. The reader checks only types, so
that it accepts the reasons, states and keys of other releases.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from datetime import datetime
from functools import cache
from typing import Annotated, Any, ClassVar, cast

from pydantic import AfterValidator, ConfigDict, TypeAdapter, ValidationError
from pydantic.alias_generators import to_camel

from umbel.status.invalid_values import KeyPath, locate, without


@dataclass(frozen=True, slots=True)
class Doc:
    """A field's entry in the CustomResourceDefinition.

    Attributes:
        size: The most characters, items or keys.
        item_size: The most characters of each item or value.
        keys: The fields that identify an item of a list.
        is_set: Whether the items of a list are unique.
        choices: The only values that the API server accepts.
    """

    description: str
    size: int | None = None
    item_size: int | None = None
    keys: tuple[str, ...] = ()
    is_set: bool = False
    choices: tuple[str, ...] = ()
    pattern: str = ""


def _check_time(text: str) -> str:
    datetime.fromisoformat(text)
    return text


IS_TIME = AfterValidator(_check_time)
Time = Annotated[str, IS_TIME]  # in the format of RFC 3339


class StatusPart:
    """The base class of a status and of its parts. A field with ``compare=False`` is not stored.

    Attributes:
        REQUIRED: The fields that the API server requires, although the reader has a default for them.
    """

    __slots__ = ()
    __pydantic_config__ = ConfigDict(alias_generator=to_camel)
    REQUIRED: ClassVar[tuple[str, ...]] = ()


SCALARS = (str, int, float)


def read_part[P: StatusPart](form: type[P], stored: object) -> tuple[P, tuple[str, ...]]:
    """Reads a status, and leaves out unknown keys and malformed values. All fields of ``form`` need a default.

    Returns:
        The status, and the paths of the malformed values, such as ``status.round.number``.
    """
    validator, keys = _validator(cast(type, form)), keys_of(cast(type, form))
    malformed: list[KeyPath] = []
    data = {key: value for key, value in stored.items() if key in keys} if isinstance(stored, Mapping) else stored
    while True:
        try:
            return validator.validate_python({} if data is None else data), tuple(
                map(_format_path, dict.fromkeys(malformed))
            )
        except ValidationError as error:
            faults = error.errors(include_url=False)
        paths = list(map(locate, faults))
        # Null means the same as no value.
        malformed += [path for path, fault in zip(paths, faults, strict=True) if fault["input"] is not None]
        rest = without(data, paths)
        data = {} if rest == data else rest


def _format_path(path: KeyPath) -> str:
    return ".".join(map(str, ("status", *path)))


@cache
def _validator(form: type) -> TypeAdapter[Any]:
    return TypeAdapter(form)


def to_json(part: StatusPart) -> dict[str, Any]:
    """Returns the stored form. A field that has its default is left out, unless it is a number or is required."""
    written = {}
    for name, key, default, is_always_written in _layout(cast(type, type(part))):
        value = getattr(part, name)
        if is_always_written or value != default:
            written[key] = value if isinstance(value, SCALARS) else _encode(value)
    return written


def _encode(value: object) -> object:
    if isinstance(value, tuple):
        return [_encode(item) for item in value]
    return to_json(value) if isinstance(value, StatusPart) else dict(value) if isinstance(value, Mapping) else value


@cache
def _layout(form: Any) -> tuple[tuple[str, str, object, bool], ...]:
    layout = []
    for field in fields(form):
        default = field.default_factory() if callable(field.default_factory) else field.default
        if field.compare:
            is_always_written = field.name in form.REQUIRED or type(default) is int
            layout.append((field.name, to_camel(field.name), default, is_always_written))
    return tuple(layout)


@cache
def keys_of(form: type) -> frozenset[str]:
    """Returns the keys that the stored form may have."""
    return frozenset(key for _, key, _, _ in _layout(form))
