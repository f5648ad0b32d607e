"""The index leads a model's author from `umbel new` to a job on a hub, in few words and without a gap."""

from pathlib import Path

import pytest

from .text import LINK, ROOT

INDEX = ROOT / "docs/index.md"
MAX_WORDS = 6000


def path_of_an_author() -> list[Path]:
    """Returns the index, and each page that it links up to the end of the author's numbered list."""
    introduction, author, *_ = INDEX.read_text("utf-8").split("\n## ")
    assert author.startswith("I train a model\n")
    linked = (link.partition("#")[0] for link in LINK.findall(introduction + author))
    return [INDEX, *(INDEX.parent / name for name in dict.fromkeys(linked) if name.endswith(".md"))]


def test_the_path_is_short() -> None:
    """Counts as `wc -w` does, including code."""
    words = {page.name: len(page.read_text("utf-8").split()) for page in path_of_an_author()}
    assert sum(words.values()) <= MAX_WORDS, words


@pytest.mark.parametrize(
    "need",
    [
        "umbel new",
        "script.rounds(",
        "sample:",
        "spec.metrics",
        "--data",
        "umbel run",
        "umbel-job-author",
        "umbel silo list",
        "requirements.txt",
        "umbel submit my-job --push",
        "umbel agent approve",
        "umbel status",
        "umbel logs",
        "umbel model get",
        "umbel export",
    ],
)
def test_the_path_has_what_a_job_needs(need: str) -> None:
    assert any(need in page.read_text("utf-8") for page in path_of_an_author()[1:])
