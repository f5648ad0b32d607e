#!/usr/bin/env python3
"""Writes the list of fields in docs/reference/site.md from the models that read a site file.

.venv/bin/python hack/sitedoc.py          # prints the page
.venv/bin/python hack/sitedoc.py --write  # replaces the list in docs/reference/site.md
"""

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import jobdoc

from umbel_operator.agent.settings.site import SiteFile

TARGET = Path(__file__).resolve().parents[1] / "docs/reference/site.md"
BEGIN, END = "<!-- fields: made by hack/sitedoc.py -->\n", "<!-- end of fields -->\n"
BY_NAME = ".NAME."  # stands between a mapping and the fields of its entries

Schema = Mapping[str, Any]


def page() -> str:
    """Returns docs/reference/site.md with a new list between the two marks."""
    before, _, rest = TARGET.read_text("utf-8").partition(BEGIN)
    _, _, after = rest.partition(END)
    schema = SiteFile.model_json_schema(by_alias=True)
    return "\n".join([before + BEGIN, *_items(schema, "", schema), "", END + after])


def _items(part: Schema, prefix: str, whole: Schema) -> Iterator[str]:
    for name, field in part["properties"].items():
        path = f"{prefix}{name}"
        inner, step = _inner(field, whole)
        # A mapping that is always there is described by its fields alone.
        if not inner or "default" in field or step != ".":
            yield _item(path, field, name in part.get("required", ()), whole)
        if inner and not field.get("default"):
            yield from _items(inner, path + step, whole)


def _item(path: str, field: Schema, required: bool, whole: Schema) -> str:
    value = "mapping from names to mappings" if _inner(field, whole)[1] == BY_NAME else jobdoc.words(field, whole)[0]
    meaning, _, computed = field["description"].partition(jobdoc.SEPARATOR)
    default = "required" if required else jobdoc.default(field, computed)
    return jobdoc.field_item(f"`{path}`", meaning, value, default)


def _inner(field: Schema, whole: Schema) -> tuple[Schema | None, str]:
    """Returns the mapping with fields of its own that a field holds, if any, and what stands between their names."""
    for option in field.get("anyOf", [field]):
        for part, step in ((option, "."), (option.get("items"), "[]."), (option.get("additionalProperties"), BY_NAME)):
            if isinstance(part, Mapping) and "$ref" in part:
                return whole["$defs"][part["$ref"].rpartition("/")[2]], step
    return None, ""


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        TARGET.write_text(page(), "utf-8")
    else:
        print(page(), end="")
