"""The CustomResourceDefinitions have the same fields as the runtime's models, and every field is bounded."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import pytest
from unit.crd_schemas import crd_nodes, definition, schema, version

from umbel.job import FederatedJob
from umbel.manifest.fields import config
from umbel.manifest.fields.scalars import QUANTITY
from umbel_operator.api.conditions import MESSAGE_CHARACTERS

NAMES = ("federatedjobs", "federatedclients", "silos")
SCHEMA = FederatedJob.model_json_schema(by_alias=True)
CONFIGS = ["spec.app.config.*", "spec.silos[].config.*"]
# These have no default, because a silo with Umbel 0.2 would refuse it as an unknown field.
ABSENT_LISTS = [
    "spec.results.compareWith",
    "spec.results.subgroups.*",
    "spec.app.args",
    "spec.analysis.columns.*.cuts",
    "spec.analysis.columns.*.labels",
    "spec.analysis.steps[].survival.times",
]
KEYWORDS = ("type", "enum", "pattern", "default", "minimum", "exclusiveMinimum", "maximum")
KEYWORDS += ("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties")


def as_crd(found: Mapping[str, Any], path: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields every node of pydantic's schema with its path, in the format of a CRD."""
    options = [option for option in found.get("anyOf", [found]) if option.get("type") != "null"]
    said: dict[str, Any] = {"description": found["description"]} if "description" in found else {}
    if len(options) > 1:
        yield path, {"any": "value"}
        return
    one = options[0]
    if "$ref" in one:
        one = SCHEMA["$defs"][one["$ref"].rpartition("/")[2]]
        said.setdefault("description", one["description"])
        said |= {"type": "object", "required": one.get("required", [])}
    said |= {key: one[key] for key in KEYWORDS if key in one}
    if "const" in one:  # a choice with only one value
        said["enum"] = [one["const"]]
    if found.get("default") is not None:
        said["default"] = found["default"]
    if "exclusiveMinimum" in one:
        said |= {"minimum": one["exclusiveMinimum"], "exclusiveMinimum": True}
    if one.get("pattern") == QUANTITY:
        said |= {"type": "quantity", "minimum": 0}
    yield path, said
    for name, inner in one.get("properties", {}).items():
        yield from as_crd(inner, f"{path}.{name}")
    if "items" in one:
        yield from as_crd(one["items"], f"{path}[]")
    elif one["type"] == "object" and "properties" not in one:
        values = one.get("additionalProperties") or next(iter(one["patternProperties"].values()))
        yield from as_crd(values, f"{path}.*")


def in_words(node: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a node of the CRD without the keys that pydantic's schema lacks."""
    said = {key: node[key] for key in ("description", *KEYWORDS) if key in node}
    if node.get("x-kubernetes-preserve-unknown-fields"):
        return {"any": "value"}
    if node.get("x-kubernetes-int-or-string"):
        said["type"] = "quantity" if node["pattern"] == QUANTITY else "string"  # an argument may be an integer
    if "properties" in node:
        said["required"] = node.get("required", [])
    if node.get("type") == "object":
        said.pop("default", None)  # see test_absent_mappings_get_the_defaults_of_their_fields
    return said


EXPECTED = dict(as_crd({"$ref": "#/$defs/Spec", "description": "What the job is to do."}, "spec"))
STAY_UNSET = {"spec.preflight", "spec.seed", "spec.rounds.total", "spec.rounds.timeoutSeconds", "spec.metrics[].mean"}
STAY_UNSET |= {"spec.analysis.results"}
SPEC = dict(crd_nodes(schema("federatedjobs")["properties"]["spec"], "spec"))


def test_a_job_has_the_same_fields_in_both() -> None:
    assert list(SPEC) == list(EXPECTED)  # in the same order too


@pytest.mark.parametrize("path", EXPECTED)
def test_a_field_is_the_same_in_both(path: str) -> None:
    expected = EXPECTED[path]
    if path in ("spec", "spec.app"):  # an analysis needs no app, so rules ask the other jobs for one
        expected = {**expected, "required": []}
    if path.endswith("[]") or path in STAY_UNSET:
        expected.pop("default", None)
    required = ("spec.analysis.steps", "spec.prepare.vocabulary.candidates")
    if EXPECTED[path].get("type") == "array" and path not in required and path not in ABSENT_LISTS:
        expected.setdefault("default", [])
    assert in_words(SPEC[path]) == expected


def test_absent_mappings_get_the_defaults_of_their_fields() -> None:
    """A mapping that need not be given is {} by default, or the defaults of those of its fields that a rule reads."""
    optional = {path for path, node in EXPECTED.items() if node.get("type") == "object" and not node.get("required")}
    optional.remove("spec.siloSelector.matchLabels")
    optional.discard("spec.siloSelector.resources")  # a default would be an unknown field to an earlier operator
    optional.remove("spec.tracking")  # stays absent, since the server in an older image does not know it
    optional -= {"spec.strategy.weights", "spec.results.subgroups", "spec.data", "spec.prepare"}  # likewise
    optional = {path for path in optional if not path.startswith("spec.analysis")} | {"spec.app"}
    there = {
        path: SPEC[path]["default"] for path in SPEC if SPEC[path].get("type") == "object" and "default" in SPEC[path]
    }
    assert there.keys() == optional
    for path, default in there.items():
        assert default == {name: SPEC[f"{path}.{name}"]["default"] for name in default}


def bounded(node: Mapping[str, Any]) -> bool:
    match node.get("type"):
        case "string":
            return bool(node.keys() & {"maxLength", "enum"}) or node.get("format") == "date-time"
        case "array":
            return {"maxItems", "x-kubernetes-list-type"} <= node.keys()
        case "object":
            return bool(node.keys() & {"properties", "maxProperties"})
        case "integer":
            return "minimum" in node
    return True


@pytest.mark.parametrize("name", NAMES)
def test_everything_is_bounded_and_described(name: str) -> None:
    # Leave out the fields that Kubernetes bounds and describes itself.
    nodes = {
        path: node
        for path, node in crd_nodes(schema(name), "")
        if path.partition(".")[0] not in ("apiVersion", "kind", "metadata")
    }
    assert [path for path, node in nodes.items() if not bounded(node)] == []
    assert [path for path, node in nodes.items() if path[-2:] not in ("[]", ".*") and "description" not in node] == []
    kept = [path for path, node in nodes.items() if "x-kubernetes-preserve-unknown-fields" in node]
    levels = [f"spec.analysis.columns.*.{field}[]" for field in ("levels", "missing", "labels")]
    assert kept == ([CONFIGS[0], *levels, CONFIGS[1]] if name == "federatedjobs" else [])


@pytest.mark.parametrize("path", CONFIGS)
def test_a_value_of_config_is_held_to_the_bounds_of_the_runtime(path: str) -> None:
    node = SPEC[path]
    assert (node["minimum"], node["maximum"], node["maxLength"]) == (config.LOWEST, config.HIGHEST, config.MAX_TEXT)
    assert all(float(bound) == bound for bound in (config.LOWEST, config.HIGHEST))


@pytest.mark.parametrize("name", NAMES)
def test_names_and_status(name: str) -> None:
    crd, only = definition(name), version(name)
    names = crd["spec"]["names"]
    assert crd["metadata"]["name"] == f"{name}.umbel.dev"
    assert crd["spec"]["scope"] == ("Cluster" if name == "silos" else "Namespaced")
    assert names.get("shortNames") == {"federatedjobs": ["fj"], "federatedclients": ["fc"], "silos": None}[name]
    assert names["categories"] == ["umbel"]
    assert only["subresources"] == {"status": {}}
    conditions = only["schema"]["openAPIV3Schema"]["properties"]["status"]["properties"]["conditions"]
    assert (conditions["x-kubernetes-list-type"], conditions["x-kubernetes-list-map-keys"]) == ("map", ["type"])
    assert conditions["items"]["properties"]["message"]["maxLength"] == MESSAGE_CHARACTERS


@pytest.mark.parametrize("name", NAMES)
def test_the_message_of_a_rule_has_a_remedy(name: str) -> None:
    rules = [rule for _, node in crd_nodes(schema(name), "") for rule in node.get("x-kubernetes-validations", [])]
    assert rules
    for rule in rules:
        text = rule.get("message") or rule["messageExpression"]
        assert "; " in text, rule


@pytest.mark.parametrize("name", ["total", "timeoutSeconds", "preflight", "seed", "mean", "robust"])
def test_a_rule_asks_for_a_field_that_stays_unset_before_it_reads_it(name: str) -> None:
    for _, node in crd_nodes(schema("federatedjobs"), ""):
        for rule in node.get("x-kubernetes-validations", ()):
            for text in (rule["rule"], rule.get("messageExpression", "")):
                code = re.sub(r"'[^']*'", "", text)
                for read in re.findall(rf"[\w.\[\]]+\.{name}\b", code):
                    assert f"has({read})" in code + rule["rule"], text
