"""A job or a site gives each silo a weight of its own. tests/reference pairs it with the other settings."""

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from reference.cases import Case
from reference.deployment import Deployment
from reference.masked import MaskedDeployment
from reference.usual_cases import NUMPY, USUAL
from unit.client.fakes import Adding, FakeServer, user_code

import umbel
from umbel.aggregation.strategy import StrategyError
from umbel.client.connection.member import RefusedError
from umbel.client.connection.training_member import TrainingMember
from umbel.job import FederatedJob, JobError, parse, resolve
from umbel.manifest.changes import changed_since, mutable_while_running, state_settings
from umbel.privacy.terms import JobTerms, PrivacyFile

WEIGHTS = {"a": 2, "b": 1, "c": 1}
SILOS = {"a": {"center": 4.0, "examples": 20}, "b": {"center": 0.0, "examples": 500}, "c": {"center": -2.0}}


def job(weights: dict[str, int] | None = WEIGHTS, names: str = "abc", **spec: Any) -> FederatedJob:
    spec = {"app": {"client": "client:app"}, "silos": [{"name": it, "dataset": "d"} for it in names], **spec}
    head = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}}
    return parse(head | {"spec": {"strategy": {"weights": weights}, **spec}})


def written(folder: Path) -> Path:
    (folder / "client.py").write_text(NUMPY)
    silos = [{"name": name, "dataset": "d", "config": own} for name, own in SILOS.items()]
    settings = {"strategy": {"weights": WEIGHTS}, "rounds": {"total": 1}, "silos": silos}
    (folder / "job.yaml").write_text(umbel.Job("client:app", config=USUAL | {"rate": 1.0}, **settings).yaml())
    return folder / "job.yaml"


def test_the_model_is_the_mean_by_the_given_weights(tmp_path: Path) -> None:
    """One step at the rate 1 takes each silo to its center."""
    run = umbel.simulate(written(tmp_path), out=tmp_path / "out", quiet=True)
    assert run.model["w"] == pytest.approx([(2 * 4 + 0 - 2) / 4] * 2)


def test_numbered_clients_are_refused(tmp_path: Path) -> None:
    with pytest.raises(JobError, match=r"^spec\.strategy\.weights: lists silos by name, but the clients"):
        umbel.simulate(written(tmp_path), population=5, dataset="d-{client}", out=tmp_path / "out")


@pytest.mark.parametrize("weights", [{}, WEIGHTS | {"a": 0}, WEIGHTS | {"a": 0.5}, {"a": 1, "b": 1, "x": 1}])
def test_every_silo_needs_a_positive_whole_number(weights: dict[str, int]) -> None:
    with pytest.raises(JobError, match=r"^spec\.strategy\.weights"):
        resolve(job(weights))


def test_a_silo_may_leave_or_join_but_no_weight_may_change() -> None:
    four = WEIGHTS | {"d": 5}
    assert mutable_while_running(job(four, "abcd"), resolvable := job(four, "abc")) == []
    assert resolve(resolvable).spec.strategy.weights == four
    assert mutable_while_running(job(), job(WEIGHTS | {"a": 3})) == ["spec.strategy.weights.a"]


@pytest.mark.parametrize(("before", "after"), [(None, WEIGHTS), (WEIGHTS, None), (WEIGHTS, WEIGHTS | {"a": 3})])
def test_only_a_new_job_may_change_the_weights_of_a_stored_state(before: Any, after: Any) -> None:
    stored = json.loads(json.dumps(state_settings(job(before))))
    assert changed_since(stored, job(before)) == changed_since(stored, job(after), continued=True) == []
    assert changed_since(stored, job(after)) == ["spec.strategy.weights"]


def test_the_terms_have_the_weights_only_where_silos_apply_them() -> None:
    masks = {"secureAggregation": "Quorum"}
    given, without = (JobTerms.of(resolve(job(it, privacy=masks))) for it in (WEIGHTS, None))
    assert PrivacyFile.from_text(PrivacyFile(given).text).terms.weights == WEIGHTS
    assert given.digest != without.digest
    assert "weights" not in without.text + PrivacyFile(without).text + json.dumps(state_settings(job(None)))
    assert JobTerms.of(resolve(job())).weights is None


def test_masks_refuse_weights_for_a_model_in_half_precision(tmp_path: Path) -> None:
    with pytest.raises(StrategyError, match=r"^spec\.strategy\.weights: .* half precision"):
        Deployment(Case(weights=True, masks="Quorum", dtype="bfloat16"), tmp_path)


def test_a_silo_sends_nothing_under_terms_that_leave_a_weight_out(tmp_path: Path) -> None:
    class Incomplete(MaskedDeployment):
        def privacy_file(self, name: str) -> PrivacyFile:
            return PrivacyFile(replace(JobTerms.of(self.job), weights={"a": 1}))

    played = Incomplete(Case(weights=True, masks="Quorum"), tmp_path)
    played.run()
    assert (played.end.outcome, played.vectors) == ("Failed", [])


def test_masks_offer_no_site_weights(tmp_path: Path) -> None:
    assert MaskedDeployment(Case(masks="Quorum"), tmp_path).core.weights_feature is None


async def test_a_silo_does_not_join_a_server_that_would_ignore_its_weight(tmp_path: Path) -> None:
    """The server is a mock of an older one, whose Welcome has no features."""
    server = FakeServer({"w": np.zeros(3, np.float32)})
    running = asyncio.create_task(TrainingMember(user_code(Adding(), tmp_path), server.connect, weight=5).run())
    (await server.sessions.get()).say(server.welcome())
    with pytest.raises(RefusedError, match=r"have the job set spec\.strategy\.weights"):
        await running
