"""Turns the JSON schema of the manifest's model into a structural schema, with rules that make fields immutable."""

import re
from collections.abc import Iterator
from typing import Any

from crd import stored_defaults
from umbel.job import Spec
from umbel.manifest.changes import MUTABLE
from umbel.manifest.fields import config
from umbel.manifest.fields.scalars import QUANTITY, tidy

Node = dict[str, Any]

SCHEMA = Spec.model_json_schema(by_alias=True)
RULES = "x-kubernetes-validations"
COPIED = ("description", "type", "required", "enum", "minimum", "maximum", "minLength", "maxLength", "pattern")
SIZES = ("minItems", "maxItems", "minProperties", "maxProperties")
FIXED = {
    "message": "cannot change once the job exists; apply a new job, which may continue this one with spec.continueFrom",
    "reason": "FieldValueForbidden",
}
# CEL cannot see a value without a type, nor the mapping that holds it. The operator compares these.
UNTYPED = {
    "x-kubernetes-preserve-unknown-fields": True,
    "nullable": True,
    "maxLength": config.MAX_TEXT,
    "minimum": config.LOWEST,
    "maximum": config.HIGHEST,
}


def spec(rules: dict[str, list[Node]]) -> Node:
    """Returns the schema of ``spec``. ``rules``: CEL rules by the path of their field, like ``spec.metrics[]``."""
    unused = dict(rules)
    node = _node(SCHEMA, "spec", unused) | {"description": "What the job is to do."}
    if unused:
        raise SystemExit(f"hack/crd/rules.yaml: {', '.join(unused)}: no such field; use a path like spec.metrics[]")
    app = node["properties"]["app"]
    del node["required"], app["required"]  # an analysis needs no app; rules.yaml asks other jobs for one
    app["default"] = {}
    _freeze(node, "spec")
    return node


def root_rules() -> list[Node]:
    """Returns the rules for the immutable fields that `spec` leaves out."""
    return [{"rule": rule, **FIXED, "fieldPath": f".{path}"} for path, rule in stored_defaults.rules().items()]


def _node(field: Node, path: str, rules: dict[str, list[Node]]) -> Node:
    options = [option for option in field.get("anyOf", [field]) if option.get("type") != "null"]
    if len(options) > 1:
        return dict(UNTYPED)
    (one,) = options
    found = SCHEMA["$defs"].get(one.get("$ref", "").rpartition("/")[2], {}) | one | field
    node = keywords(found)
    if path == "spec.app.args[]":
        del node["type"]
        node["x-kubernetes-int-or-string"] = True
    if path in rules:
        node[RULES] = list(rules.pop(path))
    if "properties" in found:
        node["properties"] = dict(_properties(found, path, rules))
    elif "items" in found:
        items = _node(found["items"], f"{path}[]", rules)
        ordered = path.startswith(("spec.analysis.", "spec.app.args", "spec.results.subgroups"))
        node |= _list_type({} if ordered else items) | {"items": items}
    elif found["type"] == "object":
        values = found.get("additionalProperties") or next(iter(found["patternProperties"].values()))
        node["additionalProperties"] = _node(values, f"{path}.*", rules)
        if "propertyNames" in found and node["additionalProperties"] != UNTYPED:
            node.setdefault(RULES, []).append(_key_length(found["propertyNames"]))
    return node


def keywords(found: Node) -> Node:
    node = {key: found[key] for key in (*COPIED, *SIZES, "default") if found.get(key) is not None}
    if "const" in found:
        node["enum"] = [found["const"]]
    for exclusive, bound in (("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")):
        if exclusive in found:
            node |= {bound: found[exclusive], exclusive: True}
    if node["type"] == "integer":
        node["format"] = "int64"
    if node.get("pattern") == QUANTITY:
        del node["type"]
        node |= {"x-kubernetes-int-or-string": True, "minimum": 0}
    return {key: tidy(value) if isinstance(value, float) else value for key, value in node.items()}


def _properties(part: Node, path: str, rules: dict[str, list[Node]]) -> Iterator[tuple[str, Node]]:
    for name, field in part["properties"].items():
        node = _node(field, f"{path}.{name}", rules)
        if "default" not in field and name not in part.get("required", ()):  # it has a default_factory
            node["default"] = [] if node["type"] == "array" else _read_by_rules(node)
        yield name, node


def _read_by_rules(node: Node) -> Node:
    """Returns the default of a mapping. The API server checks a default before it fills in the defaults of its fields,
    so it has to have those that a rule reads."""
    read = {name for rule in node.get(RULES, ()) for name in re.findall(r"self\.(\w+)", rule["rule"])}
    return {
        name: field["default"]
        for name, field in node.get("properties", {}).items()
        if name in read and "default" in field
    }


def _list_type(items: Node) -> Node:
    if "name" in items.get("required", ()):
        return {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}
    return {"x-kubernetes-list-type": "set" if items.get("type") == "string" else "atomic"}


def _key_length(key: Node) -> Node:
    """A key's pattern is not checked: the API server estimates that as too costly."""
    most = key["maxLength"]
    if key.get("minLength"):
        message = f"a key is empty or has more than {most} characters; use 1 to {most}"
        return {"rule": f"self.all(key, 1 <= key.size() && key.size() <= {most})", "message": message}
    message = f"a key has more than {most} characters; use at most {most}"
    return {"rule": f"self.all(key, key.size() <= {most})", "message": message}


def _freeze(part: Node, path: str) -> None:
    """Add a rule for each field that is not `MUTABLE`."""
    for name, node in part["properties"].items():
        if f"{path}.{name}" in (*MUTABLE, *stored_defaults.FIELDS) or node.get("additionalProperties") == UNTYPED:
            continue
        if "default" not in node and name not in part.get("required", ()):
            # A rule of the field itself would not run when the field is added or removed.
            new, old = f"self.{name}", f"oldSelf.{name}"
            rule = f"has({new}) ? has({old}) && {new} == {old} : !has({old})"
            part.setdefault(RULES, []).append({"rule": rule, **FIXED, "fieldPath": f".{name}"})
        elif "properties" in node:
            _freeze(node, f"{path}.{name}")
        else:
            node.setdefault(RULES, []).append({"rule": "self == oldSelf", **FIXED})
