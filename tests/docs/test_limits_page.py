"""The table of limits has the figures of the code."""

import pkgutil
import re

from .text import ROOT

UNITS = {"": 1, "MiB": 2**20, "GiB": 2**30}
DIFF = "umbel_operator.image_diff"
CONSTANTS = {
    "a YAML file": ["umbel.manifest.yaml_io:MAX_BYTES"],
    "a kubeconfig": ["umbel.manifest.yaml_io:MAX_KUBECONFIG_BYTES"],
    "the nesting of YAML": ["umbel.manifest.yaml_io:MAX_DEPTH"],
    "the nesting of a manifest's `spec`": ["umbel.manifest.read:MAX_DEPTH"],
    "a row of a CSV or TSV file": ["umbel.tables.text_stream:MAX_ROW_BYTES"],
    "the columns of a CSV or TSV file": ["umbel.tables.text_file:MAX_COLUMNS"],
    "the columns of a workbook": ["umbel.tables.sheets.sheet:MAX_WIDTH"],
    "a trace of devices": ["umbel.simulation.trace:MAX_BYTES"],
    "a job's folder, for `umbel build`": ["umbel.images.selection:MAX_ENTRIES", "umbel.images.selection:MAX_DEPTH"],
    "the files that go into an image": ["umbel.images.selection:MAX_BYTES"],
    "the parameters of an analysis's model": ["umbel.manifest.checks.analysis:MAX_PARAMETERS"],
    "the payload of a program's question": ["umbel.core.questions.answering:MAX_PAYLOAD"],
    "an answer to a question": ["umbel.aggregation.fixed_point:MAX_WORDS", "umbel.aggregation.fixed_point:MAX_ENTRIES"],
    "the questions of a job": ["umbel.core.questions.answering:MAX_QUESTIONS"],
    "the pooled metrics of one silo": ["umbel.sdk.reported_metrics:MOST_CELLS"],
    "the layers in an image diff": [f"{DIFF}.layer_reader:MOST_ENTRIES", f"{DIFF}.tar_format:MAX_ATTRIBUTES"],
    "a text file in an image diff": [f"{DIFF}.layer:LARGEST_TEXT_BYTES"],
    "all texts in an image diff": [f"{DIFF}.comparison:MOST_SHOWN_FILES", f"{DIFF}.comparison:MOST_SHOWN_BYTES"],
}


def figures_in(cell: str) -> list[int]:
    return [int(digits.replace(",", "")) * UNITS[unit] for digits, unit in re.findall(r"(\d[\d,]*) ?(.iB)?", cell)]


def value_of(constant: str) -> int:
    return pkgutil.resolve_name(constant) * (8 if constant.endswith("WORDS") else 1)  # a word has eight bytes


def test_every_row_has_the_figures_of_the_code() -> None:
    page = (ROOT / "docs/reference/limits.md").read_text("utf-8")
    _, *rows = re.findall(r"^\| (.+?) \| (.+?) \|", page, re.MULTILINE)
    assert {name: figures_in(cell) for name, cell in rows} == {
        name: [*map(value_of, constants)] for name, constants in CONSTANTS.items()
    }
