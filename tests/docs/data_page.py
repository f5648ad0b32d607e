"""The recipes of the page "From your systems to a dataset", and of its reference."""

from typing import Any

import yaml
from docs.text import ROOT, blocks

PAGES = (ROOT / "docs/silo/data.md", ROOT / "docs/reference/databases.md")


def recipe(language: str, word: str) -> str:
    """Returns the pages' only block in this language that contains the word."""
    (text,) = (one.text for one in blocks(language) if one.page in PAGES and word in one.text)
    return text


def dataset(name: str) -> dict[str, Any]:
    return dict(yaml.safe_load(recipe("yaml", f"  {name}:"))["datasets"][name])
