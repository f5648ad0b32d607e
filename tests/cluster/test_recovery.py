"""Runs the recovery benchmark on the tests' clusters, with the arguments that `docs/reference/performance.md` gives."""

import re
from contextlib import nullcontext
from importlib.util import module_from_spec, spec_from_file_location

import pytest
from docs.text import ROOT, blocks, commands

from .two_clusters import Federation

pytestmark = pytest.mark.cluster

SCRIPT = "benchmarks/recovery.py"


def test_the_benchmark_as_the_page_shows_it(federation: Federation, capsys: pytest.CaptureFixture[str]) -> None:
    (command,) = [line for block in blocks("sh") for line in commands(block) if SCRIPT in line]
    python, script, *words = command.split()
    assert (python, script) == (".venv/bin/python", SCRIPT)
    spec = spec_from_file_location("recovery", ROOT / SCRIPT)
    assert spec is not None
    assert spec.loader is not None
    benchmark = module_from_spec(spec)
    spec.loader.exec_module(benchmark)
    benchmark.main(words, lambda: nullcontext(federation))
    said = capsys.readouterr().out
    assert re.search(r"^start: the first round opens after \d+\.\d s$", said, re.MULTILINE)
    assert re.search(r"^\| operator \| \d+\.\d \| \d+\.\d \|$", said, re.MULTILINE)
