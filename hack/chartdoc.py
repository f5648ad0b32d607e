"""Writes the generated files of the charts. They are committed, because Helm reads them:

- values.yaml and README.md from values.schema.json, which says every value, its default and what it is for;
- in the schemas, umbel-silo's `site` from the agent's own model of a site file, and the `alerts` from monitoring/;
- umbel-hub's CustomResourceDefinitions from crds/;
- the version of the charts and of the operator's package from pyproject.toml.

    make charts          a test compares
"""

import json
import re
import sys
import textwrap
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import jobdoc
import yaml

from umbel_operator.agent.settings.site import SiteFile

ROOT = Path(__file__).parents[1]
sys.path.append(str(ROOT / "monitoring"))

from umbel_monitoring.alerts import GROUPS, RUNBOOKS, SILO_GROUPS  # noqa: E402
from umbel_monitoring.rule import Alert, Group  # noqa: E402

CHARTS = ROOT / "helm"
WIDTH = 118
PLACE = "<!-- values -->"

Schema = dict[str, Any]


def files() -> dict[Path, str]:
    """Returns the content that each generated file should have."""
    made = versioned()
    for chart in ("umbel-hub", "umbel-silo"):
        folder = CHARTS / chart
        schema = json.loads((folder / "values.schema.json").read_text("utf-8"))
        if chart == "umbel-silo":
            schema["properties"]["site"] = site()
        schema["properties"]["alerts"] = alerts(SILO_GROUPS if chart == "umbel-silo" else GROUPS)
        made[folder / "values.schema.json"] = json.dumps(schema, indent=2, ensure_ascii=False) + "\n"
        made[folder / "values.yaml"] = values(schema)
        text = (folder / "README.template.md").read_text("utf-8")
        made[folder / "README.md"] = text.replace(PLACE, value_list(schema))
    for source in sorted((ROOT / "crds").glob("*.yaml")):
        made[CHARTS / "umbel-hub/files/crds" / source.name] = source.read_text("utf-8")
    return made


def versioned() -> dict[Path, str]:
    """Returns the files that repeat the project's version, with that version."""
    version = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
    before = r'^(version: |appVersion: |version = "| +"umbel==)[^"\s]+'
    return {
        path: re.sub(before, rf"\g<1>{version}", path.read_text("utf-8"), flags=re.MULTILINE)
        for path in (ROOT / "operator/pyproject.toml", *sorted(CHARTS.glob("*/Chart.yaml")))
    }


# ---- schemas


def site() -> Schema:
    """Returns the site file's schema without the sections for other backends. The chart sets no defaults in it,
    because the agent would take them for choices of the administrator."""
    whole = SiteFile.model_json_schema(by_alias=True)
    made = _plain(whole, whole["$defs"])
    for section in ("process", "slurm"):
        del made["properties"][section]
    del made["properties"]["datasets"]["additionalProperties"]["properties"]["path"]
    del made["properties"]["network"]["properties"]["outlet"]  # the chart sets it
    del made["required"]  # the name, which is checked where a better message can be given
    told = "The site file: the silo's name, what may run here, its data sets. docs/reference/site.md explains it."
    return {**made, "description": told, "default": {}}


def alerts(groups: Sequence[Group]) -> Schema:
    """Returns the schema of the values that say whether and when each alert fires."""
    told = "URL prefix of the runbooks. If it ends in a letter or digit, a slash is appended."
    made: Schema = {"runbooks": {**_scalar(RUNBOOKS), "description": told}}
    made["labels"] = {
        "description": (
            "Additional labels for every alert. The label `namespace` defaults to the release's namespace. "
            "`severity` is rejected here, because it is set per alert."
        ),
        "type": "object",
        "propertyNames": {"pattern": "^[a-zA-Z_][a-zA-Z0-9_]*$", "not": {"const": "severity"}},
        "additionalProperties": {"type": "string"},
        "default": {},
    }
    made |= {alert.key: _alert(alert) for group in groups for alert in group.alerts}
    return _object("Settings and thresholds of the alerts in prometheusRule. docs/runbooks/ explains each alert.", made)


def _alert(alert: Alert) -> Schema:
    told = {
        "enabled": "Whether this alert is enabled.",
        "for": "How long the condition must hold before the alert fires.",
        "severity": "Value of the alert's severity label.",
        **{name: comment for name, (_, comment) in alert.parameters.items()},
    }
    properties = {name: {**_scalar(value), "description": told[name]} for name, value in alert.values.items()}
    summary = alert.summary.replace("{{ $labels.", "").replace(" }}", "")
    return _object(f"{alert.name}: {summary}.", properties)


def _object(description: str, properties: Schema) -> Schema:
    return {"description": description, "type": "object", "additionalProperties": False, "properties": properties}


def _scalar(value: Any) -> Schema:
    made: Schema = {"default": value}
    if isinstance(value, bool):
        return made | {"type": "boolean"}
    if isinstance(value, int | float):
        return made | {"type": "number", "minimum": 0}
    duration = value[:-1].isdecimal() and value[-1] in "smhdw"
    return made | {"type": "string", **({"pattern": "^([0-9]+(ms|[smhdw]))+$"} if duration else {"minLength": 1})}


def _plain(part: Schema, definitions: Schema) -> Schema:
    """Resolves references and drops titles. A field that may be null may be left out instead."""
    if "$ref" in part:
        part = {**definitions[part["$ref"].rpartition("/")[2]], **{k: v for k, v in part.items() if k != "$ref"}}
    if "anyOf" in part:
        choices = [one for one in part["anyOf"] if one.get("type") != "null"]
        if len(choices) > 1:
            return {"description": part["description"], "anyOf": [_plain(one, definitions) for one in choices]}
        (choice,) = choices
        part = _plain({**choice, **{key: value for key, value in part.items() if key != "anyOf"}}, definitions)
        return {key: value for key, value in part.items() if key != "default" or value is not None}
    made = {key: value for key, value in part.items() if key not in ("title", "$defs")}
    for key in ("properties", "patternProperties"):
        if key in made:
            made[key] = {name: _plain(inner, definitions) for name, inner in made[key].items()}
    for key in ("items", "additionalProperties"):
        if isinstance(made.get(key), dict):
            made[key] = _plain(made[key], definitions)
    if "patternProperties" in made:
        made["additionalProperties"] = False
    return made


# ---- values.yaml and README.md


def values(schema: Schema) -> str:
    """Returns values.yaml: every value with its default, under a comment that explains it."""
    head = f"# {schema['title']}, with their defaults. Generated by `make charts` from values.schema.json."
    return "\n".join([head, *_lines(schema, "")]) + "\n"


def _lines(schema: Schema, indent: str) -> Iterator[str]:
    for name, part in schema["properties"].items():
        if not indent:
            yield ""
        mark = f"{indent}# "
        yield from textwrap.wrap(part["description"], WIDTH, initial_indent=mark, subsequent_indent=mark)
        if _holds_values(part):
            yield f"{indent}{name}:"
            yield from _lines(part, indent + "  ")
        else:
            yield f"{indent}{name}: {_flow(part['default'])}"
            yield from _possible(part, indent + "  ")


def _possible(part: Schema, indent: str) -> Iterator[str]:
    """Yields the fields of a value as comments, because they have no default in the chart."""
    for name, inner in _written(part):
        told = inner["description"] + (f" Default: {_flow(inner['default'])}" if "default" in inner else "")
        yield from textwrap.wrap(
            f"{name}: {told}", WIDTH, initial_indent=f"{indent}# ", subsequent_indent=f"{indent}#   "
        )


def _written(part: Schema, prefix: str = "") -> Iterator[tuple[str, Schema]]:
    """Yields path and schema of each field of a value, except those that Kubernetes users know."""
    entry = part.get("additionalProperties")
    if isinstance(entry, dict) and "properties" in entry:
        yield from _written(entry, f"{prefix}NAME.")
    for name, inner in part.get("properties", {}).items():
        path = f"{prefix}{name}"
        below = inner.get("additionalProperties")
        if inner.get("type") == "object" and isinstance(below, dict) and "properties" in below:
            yield path, inner
            yield from _written(below, f"{path}.NAME.")
        elif inner.get("type") == "object" and "properties" in inner and "default" not in inner:
            yield from _written(inner, f"{path}.")
        else:
            yield path, inner


def _holds_values(part: Schema) -> bool:
    return part["type"] == "object" and "default" not in part


def _flow(value: Any) -> str:
    if isinstance(value, str):
        return json.dumps(value, ensure_ascii=False)
    flow = yaml.safe_dump(value, default_flow_style=True, width=10_000, sort_keys=False, allow_unicode=True)
    return flow.removesuffix("\n").removesuffix("\n...")


def value_list(schema: Schema) -> str:
    """Returns the README's list of all values."""
    return "\n".join(
        jobdoc.item(f"`{name}`: {_explanation(inner)}")
        for path, part in leaves(schema)
        for name, inner in ((path, part), *_written(part, f"{path}."))
    )


def _explanation(part: Schema) -> str:
    text = str(part["description"])
    if "enum" in part:
        text += " One of " + ", ".join('`""`' if value == "" else f"`{value}`" for value in part["enum"]) + "."
    if "default" in part:
        text += f" Default: `{_flow(part['default'])}`."
    return text


def leaves(schema: Schema, prefix: str = "") -> Iterator[tuple[str, Schema]]:
    """Yields path and schema of every value that has a default."""
    for name, part in schema["properties"].items():
        if _holds_values(part):
            yield from leaves(part, f"{prefix}{name}.")
        else:
            yield prefix + name, part


def main() -> None:
    for path, text in files().items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")


if __name__ == "__main__":
    main()
