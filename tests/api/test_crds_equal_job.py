"""The API server and the runtime accept the same manifests and fill in the same defaults. The intended differences are
at the end: some rules cannot be written in a CustomResourceDefinition, and a cluster has some requirements of its
own."""

import copy
from collections.abc import Iterator, Mapping
from typing import Any

import pytest
from api.combinations import KINDS, SETTINGS, runnable
from api.crds import applied, hold_same_words, job
from api.resource_writer import Answer, ResourceWriter, resource_writer
from api.specs import ANALYSIS, FIELDS, ODD, right, with_one_thing_wrong
from hypothesis import event, given, settings
from hypothesis import strategies as st
from umbel_cluster.api import Api

from umbel.job import JobError, parse, resolve
from umbel.manifest import strategies as rules
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate

pytestmark = pytest.mark.api


@pytest.fixture(scope="module")
def jobs(api: Api) -> Iterator[ResourceWriter]:
    with resource_writer(applied(api).kubeconfig, "federatedjobs") as writer:
        yield writer


def manifest(spec: Any) -> dict[str, Any]:
    return {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}


def read(data: Mapping[str, Any]) -> Any:
    """Returns the spec before the runtime computes anything, or the JobError."""
    try:
        parsed = parse(data)
        resolve(migrate(parsed, DEFAULTS_OF_0_10))  # the CRD lacks the checks that apply only to new jobs
    except JobError as error:
        return error
    return parsed.model_dump(mode="json", by_alias=True, exclude_none=True)["spec"]


def in_words(spec: Any) -> Any:
    """Returns quantities as strings. The API server keeps whole numbers, and writes 2e16 as a whole number."""
    for config in (spec["app"]["config"], *(silo["config"] for silo in spec["silos"])):
        large = {key: float(value) for key, value in config.items() if type(value) is int and abs(value) >= 2**53}
        config.update(large)
    for part in (spec["server"], *spec["silos"]):
        for amounts in part["resources"].values():
            amounts.update({name: str(amount) for name, amount in amounts.items()})
    if "uploadMemory" in spec["server"]:
        spec["server"]["uploadMemory"] = str(spec["server"]["uploadMemory"])
    checkpoint = spec["server"]["checkpoint"]
    checkpoint["size"] = str(checkpoint["size"])
    return spec


def differs(data: Mapping[str, Any]) -> bool:
    """Whether the difference is one of those at the end of this file."""
    spec = data["spec"]
    app = spec.get("app")
    return isinstance(app, dict) and app.get("image") is None


def hold_equal(data: Mapping[str, Any], answer: Answer) -> None:
    mine = read(data)
    if isinstance(mine, JobError):
        assert not answer.accepted, f"only the runtime refuses it: {mine}"
    else:
        assert answer.accepted, f"only the API server refuses it: {answer.causes}"
        assert in_words(dict(answer.body["spec"])) == in_words(mine)


@settings(max_examples=150)
@given(spec=right() | with_one_thing_wrong())
def test_any_job(jobs: ResourceWriter, spec: dict[str, Any]) -> None:
    data = manifest(spec)
    if differs(data):
        return
    answer = jobs.create(data)
    event("accepted" if answer.accepted else "refused")
    hold_equal(data, answer)


@pytest.mark.parametrize("path", sorted(FIELDS), ids=".".join)
def test_api_server_and_runtime_agree_on_odd_values_in_a_field(jobs: ResourceWriter, path: tuple[str, ...]) -> None:
    for value in ODD:
        data = job(**{"__".join(path): value})
        if not differs(data):
            hold_equal(data, jobs.create(data))


@pytest.mark.parametrize("kind", KINDS)
def test_masks_noise_and_programs_go_with_the_same_settings(jobs: ResourceWriter, kind: str) -> None:
    assert jobs.create(job(**copy.deepcopy(KINDS[kind]))).accepted
    for setting in SETTINGS:
        data = job(**copy.deepcopy({**KINDS[kind], **setting}))
        hold_same_words(data, jobs.create(data))


@pytest.mark.parametrize("name", rules.STRATEGIES)
def test_a_parameter_of_another_strategy_is_refused_in_the_same_words(jobs: ResourceWriter, name: str) -> None:
    foreign = {key: 1 for key in rules.OWNERS if key not in rules.STRATEGIES[name].parameters}
    data = job(strategy={"name": name, "parameters": runnable(name)["parameters"] | foreign})
    answer = jobs.create(data)
    assert len(answer.causes) >= len(foreign) > 0
    hold_same_words(data, answer)


@pytest.mark.parametrize("name", rules.BUILT_IN)
def test_every_parameter_at_its_bounds(jobs: ResourceWriter, name: str) -> None:
    needed = {"clientLearningRate": 1} if name == "q-FedAvg" else {}
    known = {key: rule for other in rules.BUILT_IN.values() for key, rule in other.parameters.items()}
    for key, rule in known.items():
        for value in (rule.low - 1e-3, rule.low, rule.low + 1e-3, rule.high - 1e-3, rule.high, rule.high + 1e-3):
            data = job(strategy={"name": name, "parameters": {**needed, key: value}})
            hold_equal(data, jobs.create(data))


@given(chosen=st.sampled_from(ODD), key=st.sampled_from(["a", "x" * 63]))
@settings(max_examples=60)
def test_any_value_of_config(jobs: ResourceWriter, chosen: Any, key: str) -> None:
    silos = [{"name": name, "dataset": "d", "config": {key: chosen}} for name in "abc"]
    for data in (job(app__config={key: chosen}), job(silos=silos)):
        hold_equal(data, jobs.create(data))


@pytest.mark.parametrize(
    "value", [2**63 - 1024, 2**63 - 1023, -(2**63), -1e19, 9.3e18, "é" * 4096, "é" * 4097, 0.1, None]
)
def test_the_bounds_of_config(jobs: ResourceWriter, value: Any) -> None:
    data = job(app__config={"a": value})
    hold_equal(data, jobs.create(data))


@pytest.mark.parametrize("length", [317, 318])
def test_the_length_of_keys(jobs: ResourceWriter, length: int) -> None:
    key = "x" * length
    silos = [{"name": name, "dataset": "d"} for name in "abc"]
    for part in ("requests", "limits"):
        for fields in (
            {f"server__resources__{part}": {key: 1}},
            {"silos": [{**silos[0], "resources": {part: {key: 1}}}, *silos[1:]]},
            {"silos": [], "siloSelector": {"matchLabels": {key: "a"}, "dataset": "d"}, "rounds__quorum": 3},
            {"server__expose__annotations": {key: "a"}},
        ):
            data = job(**fields)
            hold_equal(data, jobs.create(data))


@pytest.mark.parametrize("name", ["a", "a" * 40, "a" * 41, "a.b", "A", "-a", "1-2"])
def test_the_name(jobs: ResourceWriter, name: str) -> None:
    data = job() | {"metadata": {"name": name}}
    hold_equal(data, jobs.create(data))


class TestWhatDiffers:
    """If the API server accepts a job that the runtime refuses, the operator ends the job as Failed with the runtime's
    message."""

    def test_a_job_on_a_cluster_needs_an_image(self, jobs: ResourceWriter) -> None:
        data = job(app={"client": "a:b"})
        assert jobs.create(data).causes == ["spec.app.image: Required value: is missing; name the image with your code"]
        assert not isinstance(read(data), JobError)
        assert jobs.create(job(app={}, analysis=ANALYSIS)).accepted, "it gets the stock image"

    @pytest.mark.parametrize(
        "fields",
        [
            {"app__config": {"": 1}},
            {"app__config": {"x" * 64: 1}},
            {"server__resources__limits": {"gpu!": 1}},
            {"silos": [], "siloSelector": {"matchLabels": {"a b": "c"}, "dataset": "d"}, "rounds__quorum": 3},
            {"server__expose__annotations": {"a b": "c"}},
        ],
    )
    def test_the_keys_of_some_maps_are_not_checked(self, jobs: ResourceWriter, fields: dict[str, Any]) -> None:
        data = job(**fields)
        assert jobs.create(data).accepted
        assert "the key" in str(read(data))

    @pytest.mark.parametrize("inside", ["x" * 4097, 2**63, "x" * 4096])
    def test_content_and_size_of_settings_are_not_checked(self, jobs: ResourceWriter, inside: Any) -> None:
        data = job(app__config={"a": {"b": [inside] * 4}})
        assert jobs.create(data).accepted
        assert str(read(data)).startswith("spec.app.config")
