"""The settings for the user's code: their types, their size, and the ones that each silo gets."""

from typing import Any

import pytest

from umbel import Context
from umbel.job import FederatedJob, JobError, mutable_while_running, parse, resolve
from umbel.manifest.merging import merge
from umbel.simulation.settings import prepare

COMMON = {"optimizer": {"name": "sgd", "rate": 0.1, "betas": [0.9, 0.99]}, "layers": [64, 32], "epochs": 2}


def job(common: Any, **own: Any) -> FederatedJob:
    """``own``: the settings of the silos a, b and c."""
    silos = [{"name": name, "dataset": "d", **({"config": own[name]} if name in own else {})} for name in "abc"]
    spec = {"app": {"client": "a:b", "config": common}, "silos": silos}
    whole = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    return resolve(parse(whole))


@pytest.mark.parametrize(
    ("own", "merged"),
    [
        ({}, COMMON),
        ({"epochs": 5}, {**COMMON, "epochs": 5}),
        ({"new": {"a": 1}}, {**COMMON, "new": {"a": 1}}),
        ({"layers": [8]}, {**COMMON, "layers": [8]}),
        (
            {"optimizer": {"rate": 0.02, "betas": []}},
            {**COMMON, "optimizer": {"name": "sgd", "rate": 0.02, "betas": []}},
        ),
        ({"optimizer": {}}, COMMON),
        ({"optimizer": "adam"}, {**COMMON, "optimizer": "adam"}),
        ({"epochs": None}, {**COMMON, "epochs": None}),
        ({"epochs": {"first": 1}}, {**COMMON, "epochs": {"first": 1}}),
    ],
)
def test_mappings_are_merged_and_other_values_are_replaced(own: dict[str, Any], merged: dict[str, Any]) -> None:
    assert merge(COMMON, own) == merged
    settings = job(COMMON, b=own).spec.settings()
    assert (settings.of("a"), settings.of("b"), settings.of("c")) == (COMMON, merged, COMMON)


@pytest.mark.parametrize(
    ("common", "own", "said"),
    [
        ({"a": {"b": [1, {"c": float("nan")}]}}, {}, "spec.app.config.a.b[1].c: nan is not finite; use a finite"),
        ({}, {"a": ["x" * 4097]}, "spec.silos[1].config.a[0]: has 4097 characters; keep it to 4096"),
        ({}, {"a": [2**64]}, "spec.silos[1].config.a[0]: does not fit into 64 bits; use a smaller number or a string"),
        ({}, {"a": {1: 2}}, "spec.silos[1].config.a: the key 1 is not a string; put the key in quotes"),
        ({}, [1], "spec.silos[1].config: is a list; write a mapping"),
    ],
)
def test_one_line_names_the_place_inside(common: Any, own: Any, said: str) -> None:
    with pytest.raises(JobError) as refused:
        job(common, b=own)
    assert str(refused.value).startswith(said)
    assert "\n" not in str(refused.value)


def test_aliases_that_stand_for_very_many_values_are_refused_at_once() -> None:
    many: list[Any] = [1]
    for _ in range(20):
        many = [many] * 10
    with pytest.raises(
        JobError, match=r"^spec\.app\.config\.a.*: contains too many values; put larger data in the image$"
    ):
        job({"a": many})


class TestSize:
    def test_sixteen_kibibytes_a_job(self) -> None:
        common = {"a": ["x" * 4000] * 2}  # 8013 bytes
        job(common, b={"a": "x" * 4000, "b": "x" * 4000, "c": "x" * (16384 - 8013 - 8000 - 22)})
        with pytest.raises(JobError) as refused:
            job(common, b={"a": "x" * 4000, "b": "x" * 4000, "c": "x" * (16384 - 8013 - 8000 - 21)}, c={"a": 1})
        said = "spec.silos[1].config: with it the settings of the job have 16385 bytes as JSON"
        assert str(refused.value) == f"{said}; keep them to 16384 in total; put larger data in the image"

    def test_the_size_is_measured_in_bytes(self) -> None:
        with pytest.raises(JobError, match=r"^spec\.app\.config: with it .* have 24\d\d\d bytes"):
            job({"a": ["é" * 4000] * 3})

    def test_scalars_of_the_job_alone_have_their_own_bounds(self) -> None:
        """Manifests of the first release have only these."""
        scalars = {f"k{number}": "x" * 4096 for number in range(64)}
        assert job(scalars).spec.app.config == scalars
        with pytest.raises(JobError, match=r"^spec\.app\.config: with it"):
            job(scalars, a={"b": 1})


def test_a_silo_that_stays_keeps_its_settings_and_one_that_joins_brings_some() -> None:
    before = job(COMMON, b={"epochs": 1})
    assert mutable_while_running(before, job(COMMON, b={"epochs": 3})) == ["spec.silos[1].config"]
    assert mutable_while_running(before, job(COMMON)) == ["spec.silos[1].config"]
    fewer = before.model_copy(update={"spec": before.spec.model_copy(update={"silos": before.spec.silos[:1]})})
    assert mutable_while_running(fewer, before) == []
    assert mutable_while_running(before, fewer) == []


def test_a_call_that_takes_its_settings_apart_leaves_them_to_the_next() -> None:
    settings = {"optimizer": {"name": "sgd"}, "layers": [1]}
    for _ in range(2):
        ctx = Context(config=settings)
        assert ctx.config["optimizer"].pop("name") == "sgd"
        ctx.config["layers"].append(2)
    assert settings == {"optimizer": {"name": "sgd"}, "layers": [1]}


def test_a_simulation_of_the_named_silos_uses_their_settings_and_a_numbered_one_the_common_ones() -> None:
    made = job(COMMON, b={"epochs": 1})
    named, numbered = prepare(made, {}, {}), prepare(made, {}, {"population": 9, "dataset": "d-{client}"})
    assert [named.config.of(silo)["epochs"] for silo in "abc"] == [2, 1, 2]
    assert numbered.config.of("b") == COMMON
