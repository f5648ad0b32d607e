"""A job with a script: what a silo is given to run, and what is refused before round 1."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.manifest.manifests import dumped, refusal, resolved

from umbel.client.loader import LoadError, load_code
from umbel.common.contracts.script_command import ARGUMENT, ScriptCommand, as_it_runs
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


def test_a_script_is_not_looked_for_in_pythons_own_library() -> None:
    with pytest.raises(LoadError, match=r"spec\.app\.script: file timeit\.py not found"):
        load_code("timeit.py")


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"spec__app": APP | {"script": "../train.py"}}, "is not a Python file in the job's folder"),
        ({"spec__app": APP | {"sample": "/data"}}, "is not a path in the job's folder"),
        ({"spec__app": APP | {"args": ["$(TOKEN)"]}}, "has a '$' or a control character"),
        ({"spec__app": APP | {"client": "a:b"}}, "spec.app.script: cannot be combined with spec.app.client"),
        ({"spec__app": APP | {"sample": None}}, "spec.app.sample: is missing, and the server needs it as {data}"),
        (
            {"spec__app": APP | {"config": {"rate": 1}}},
            "spec.app.config.rate: is not used in any argument of the script",
        ),
        ({"spec__privacy": {"differentialPrivacy": NOISE | {"unit": "Member"}}}, "make a client with `federate`"),
        ({"spec__privacy": {"differentialPrivacy": NOISE | {"unit": "Person"}}}, "federate_loss(…, persons=…)"),
        (
            {
                "spec__privacy": {"differentialPrivacy": NOISE | {"unit": "Example"}},
                "spec__model": {"localParameters": ["head.*"]},
            },
            "remove spec.model.localParameters",
        ),
        ({"spec__strategy": {"name": "APFL"}}, "make a client with `federate`"),
    ],
)
def test_refusals(fields: dict[str, Any], said: str) -> None:
    assert said in refusal(**{"spec__app": APP, **fields})


def with_config(args: list[str], config: dict[str, Any]) -> dict[str, Any]:
    return APP | {"args": args, "config": config}


@pytest.mark.parametrize(
    ("args", "config", "filled"),
    [
        (["--lr", "{lr}", "--out={data}/{lr}"], {"lr": 1e-5}, ["--lr", "1e-05", "--out={data}/1e-05"]),
        (["{a}", "{b}", "{c}"], {"a": True, "b": 2.0, "c": -1}, ["true", "2", "-1"]),
        (["{epoch}-{n}", '{"n": {n}}', "{n:02d}"], {"n": 3}, ["{epoch}-3", '{"n": 3}', "{n:02d}"]),
        (["{a}", "{b}"], {"a": "{b}", "b": "it's --two words"}, ["{b}", "it's --two words"]),
        (["--name={a}", "{b}"], {"a": "--help", "b": ""}, ["--name=--help", ""]),
    ],
)
def test_values_are_filled_in_once(args: list[str], config: dict[str, Any], filled: list[str]) -> None:
    reference = resolved(spec__app=with_config(args, config)).spec.app.reference
    assert list(ScriptCommand.of(as_it_runs(reference)).filled().args) == filled


@pytest.mark.parametrize(
    ("args", "config", "said"),
    [
        (["{data}"], {"data": "/etc"}, "config.data: is reserved"),
        (["{a}"], {"a": [1]}, "config.a: is a list"),
        (["{a}"], {"a": "--upload"}, "config.a: produces the option --upload"),
        (["{a}"], {"a": "@options.txt"}, "produces the option @options.txt"),
        (["--{a}=1"], {"a": "upload"}, "produces the option --upload"),
        (["{a}-x"], {"a": ""}, "produces the option -x"),
        (["{a}"], {"a": "$(TOKEN)"}, "puts a '$' or a control character"),
        (["{a}"], {"a": "line\n"}, "puts a '$' or a control character"),
        (["{a}{b}"], {"a": "{da", "b": "ta}"}, "puts {data} into"),
        (["{a}{a}"], {"a": "x" * 101}, "produces an argument of 202 characters"),
    ],
)
def test_a_value_has_to_stay_a_value(args: list[str], config: dict[str, Any], said: str) -> None:
    assert said in refusal(spec__app=with_config(args, config))


@pytest.mark.parametrize(
    ("own", "said"),
    [
        ({"a": "-x"}, "a: produces the option"),
        ({"b": 1}, "b: has no value for the server"),
        ({"c": 1}, "c: is not used in any"),
    ],
)
def test_a_silos_values_are_checked_too(own: dict[str, Any], said: str) -> None:
    silos = [{"name": name, "dataset": "rows", "config": own if name == "b" else {}} for name in "abc"]
    assert f"spec.silos[1].config.{said}" in refusal(spec__app=with_config(["{a}", "{b}"], {"a": 1}), spec__silos=silos)
