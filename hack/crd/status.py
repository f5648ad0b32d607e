"""Turns the dataclasses of a status into its structural schema. See `umbel_operator.api.parts`."""

import dataclasses
from collections.abc import Mapping
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

from pydantic.alias_generators import to_camel

from umbel_operator.api.parts import IS_TIME, Doc

from .fields import Node

SCALARS: dict[object, Node] = {
    str: {"type": "string"},
    bool: {"type": "boolean"},
    float: {"type": "number"},
    int: {"type": "integer", "format": "int64", "minimum": 0},
}
LIMITS = {"string": "maxLength", "array": "maxItems", "object": "maxProperties"}


def schema(form: Any) -> Node:
    """Returns the schema of a dataclass. Its description is the first line of the docstring."""
    hints = get_type_hints(form, include_extras=True)
    stored = [field for field in dataclasses.fields(form) if field.compare]
    required = [
        to_camel(field.name)
        for field in stored
        if field.name in form.REQUIRED or field.default is field.default_factory is dataclasses.MISSING
    ]
    node: Node = {"description": form.__doc__.partition("\n")[0], "type": "object"}
    if required:
        node["required"] = required
    return node | {"properties": {to_camel(field.name): _field(hints[field.name]) for field in stored}}


def _field(hint: Any) -> Node:
    assert get_origin(hint) is Annotated, f"{hint} has no Doc"
    kind, *marks, doc = get_args(hint)
    described = {"description": doc.description}
    node = described | _node(kind, doc) | described  # the field's description comes first, and replaces that of a class
    if IS_TIME in marks:
        node["format"] = "date-time"
    return node


def _node(kind: Any, doc: Doc) -> Node:
    if isinstance(kind, UnionType):
        (kind,) = set(get_args(kind)) - {NoneType}
    if get_origin(kind) is Literal:
        return {"type": "string", "enum": list(get_args(kind))}
    if dataclasses.is_dataclass(kind):
        return schema(kind)
    of_items = Doc("", doc.item_size)
    if get_origin(kind) is tuple:
        node: Node = {"type": "array", **_list_type(doc), "items": _node(get_args(kind)[0], of_items)}
    elif get_origin(kind) is Mapping:
        node = {"type": "object", "additionalProperties": _node(get_args(kind)[1], of_items)}
    else:
        node = dict(SCALARS[kind])
    if doc.size is not None:
        node = {"type": node["type"], LIMITS[node["type"]]: doc.size} | node
    if doc.choices:
        node["enum"] = list(doc.choices)
    if doc.pattern:
        node["pattern"] = doc.pattern
    return node


def _list_type(doc: Doc) -> Node:
    if doc.keys:
        return {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": list(doc.keys)}
    return {"x-kubernetes-list-type": "set" if doc.is_set else "atomic"}
