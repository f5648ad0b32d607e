"""A job with a script: what a silo is given to run, and what is refused before round 1."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.manifest.manifests import dumped, refusal, resolved

from umbel.client.loader import LoadError, load
from umbel.common.script_command import ARGUMENT, ScriptCommand
from umbel.job import parse

APP = {"script": "src/train.py", "args": ["--data={data}", "first try"], "sample": "sample/rows.csv"}
NOISE = {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}


def test_the_reference_has_the_script_its_arguments_and_its_sample() -> None:
    job = resolved(spec__app=APP)
    assert job.spec.app.reference == "sample=sample/rows.csv src/train.py --data={data} 'first try'"
    assert parse(dumped(job)).spec.app == job.spec.app  # as the server reads it


@given(st.lists(st.from_regex(ARGUMENT, fullmatch=True), max_size=4), st.sampled_from(["", "rows.csv"]))
def test_any_arguments_reach_the_silo_as_they_are(args: list[str], sample: str) -> None:
    command = ScriptCommand("train.py", tuple(args), sample)
    assert ScriptCommand.of(command.reference) == command


def test_what_an_earlier_agent_would_start_runs_nothing() -> None:
    with pytest.raises(LoadError, match="this silo's agent does not know; update the agent"):
        load(resolved(spec__app=APP).spec.app.client)


def test_a_script_is_not_looked_for_in_pythons_own_library() -> None:
    with pytest.raises(LoadError, match=r"spec\.app\.script: there is no file timeit\.py"):
        load("timeit.py")


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"spec__app": APP | {"script": "../train.py"}}, "is not a Python file in the job's folder"),
        ({"spec__app": APP | {"sample": "/data"}}, "is not a path in the job's folder"),
        ({"spec__app": APP | {"args": ["$(TOKEN)"]}}, "has a '$' or a control character"),
        ({"spec__app": APP | {"client": "a:b"}}, "spec.app.script: is given as well as spec.app.client"),
        ({"spec__app": APP | {"sample": None}}, "spec.app.sample: is missing, and the server needs it as {data}"),
        ({"spec__app": APP | {"config": {"rate": 1}}}, "spec.app.config: does not reach a script"),
        ({"spec__privacy": {"differentialPrivacy": NOISE}}, "make a client with `federate`"),
        ({"spec__strategy": {"name": "APFL"}}, "make a client with `federate`"),
    ],
)
def test_refusals(fields: dict[str, Any], said: str) -> None:
    assert said in refusal(**{"spec__app": APP, **fields})
