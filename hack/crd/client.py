"""Turns the models of a FederatedClient into the structural schema of its spec."""

from pydantic import BaseModel

from .fields import Node, keywords


def schema(model: type[BaseModel]) -> Node:
    whole = model.model_json_schema(by_alias=True)
    return _node(whole, whole["$defs"])


def _node(field: Node, definitions: Node) -> Node:
    (one,) = [option for option in field.get("anyOf", [field]) if option.get("type") != "null"]
    found = definitions.get(one.get("$ref", "").rpartition("/")[2], {}) | one | field
    node = keywords(found)
    node.pop("default", None)  # in the models, an empty default stands for an absent field
    node |= {key: value for key, value in found.items() if key == "format" or key.startswith("x-kubernetes-")}
    if "properties" in found:
        node["properties"] = {}
        for name, inner in found["properties"].items():
            has_factory = "default" not in inner and name not in found.get("required", ())
            node["properties"][name] = _node(inner, definitions) | ({"default": {}} if has_factory else {})
    elif "items" in found:
        node["items"] = _node(found["items"], definitions)
    elif "patternProperties" in found:
        (values,) = found["patternProperties"].values()
        node["additionalProperties"] = _node(values, definitions)
    return node
