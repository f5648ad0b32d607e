"""Runs a case, and compares its results with the reference's."""

import copy
import json
import shutil
from dataclasses import replace
from pathlib import Path

import ml_dtypes
import numpy as np
import pytest
import yaml
from reference import problem, reading, study
from reference.cases import Case, draw_all
from reference.deployment import Deployment
from reference.masked import MaskedDeployment
from reference.numpy_federation import Federation, least_epsilon
from safetensors.numpy import load_file

import umbel

HERE = Path(__file__).parent
CASES = draw_all()


@pytest.fixture(autouse=True)
def no_waiting_for_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


def assert_weights(found: np.ndarray, wanted: np.ndarray, dtype: np.dtype) -> None:
    """A value next to a rounding boundary of a 16-bit type may fall to the other side. Most values may not."""
    errors, tight = np.abs(found - wanted), 1e-8 if dtype == np.float64 else 2e-5
    assert np.quantile(errors, 0.9) <= tight
    assert errors.max() <= tight + 8 * float(ml_dtypes.finfo(dtype).eps)


def assert_model(found: dict[str, np.ndarray], wanted: np.ndarray) -> None:
    """The error of one tensor reaches the others, so the least precise type sets the tolerance."""
    coarsest = min((found[name].dtype for name in "wzb" if name in found), key=lambda it: it.itemsize)
    assert_weights(problem.vector(found), wanted, coarsest)


def check(case: Case, folder: Path, kinds=(Deployment, MaskedDeployment)) -> Deployment:
    played = kinds[bool(case.masks)](case, folder)
    played.run()
    assert (played.end.outcome, len(played.rounds), played.happened) == ("Complete", case.total, True)
    if case.event not in ("client restart", "refused update"):  # whatever else happens, a silo keeps its work
        assert max(played.trainings.values()) == 1
    wanted = Federation(case, played.rounds, played.noise and played.noise.normal)
    for version, model in enumerate(wanted.models):
        found = played.layout.views(played.model.query.model_in(played.broadcasts[version]))
        assert_model(found, model.weights)
        if case.buffers:
            np.testing.assert_allclose(found["variance"], model.variance, rtol=1e-6)
            assert found["count"] == model.count
    records = [it for it in played.board.rounds if it["outcome"] == "Committed"]
    for record, losses in zip(records, wanted.metrics, strict=True):
        released = record["train"].get("loss"), record["evaluate"].get(case.metric)
        np.testing.assert_allclose(np.array(released, float), np.array(losses, float), rtol=2e-4)  # None is NaN
    initial_loss = played.board.initial.get("evaluate", {}).get(case.metric)
    assert initial_loss == (None if wanted.initial is None else pytest.approx(wanted.initial, rel=2e-4))
    check_sites(case, records, wanted)
    if case.noise:
        attempts = np.bincount([evaluation for evaluation, *_ in played.attempts])
        assert (
            least_epsilon(case.total, attempts, case.initial) - 1e-9 <= records[-1]["epsilon"] <= problem.EPSILON + 1e-9
        )
    assert played.board.best.get("round") == wanted.best
    for name, silo in wanted.silos.items():
        final = load_file(folder / name / "model.safetensors")
        assert_model(final, wanted.personal(name, wanted.models[-1].weights, wanted.models[-1])[0])
        assert final.get("head", 0.0) == silo.head
        if case.private and case.keep:
            assert load_file(folder / name / "best-private.safetensors")["head"] == wanted.best_silos[name].head
        check_best_personal(folder / name / "best-personal.safetensors", name, wanted, played)
    for name in case.silos:
        check_names(case, folder / name / "model.safetensors")
    for name in case.test_silos:
        assert_model(load_file(folder / name / "model.safetensors"), wanted.models[-1].weights)
    return played


def check_sites(case: Case, records: list[dict], wanted: Federation) -> None:
    assert wanted.by_silo[-1].keys() >= set(case.test_silos)
    for record, losses, external in zip(records, wanted.by_silo, wanted.external, strict=True):
        by_silo = {name: (it["examples"], it["metrics"]["loss"]) for name, it in record.get("bySilo", {}).items()}
        own = {name: (problem.HELD_OUT[name], pytest.approx(loss, rel=2e-4)) for name, loss in losses.items()}
        assert by_silo == (own if case.by_silo else {})
        pooled = {} if external is None else {"loss": pytest.approx(external, rel=2e-4)}
        assert record.get("external", {}).get("metrics", {}) == pooled


def check_names(case: Case, model: Path) -> None:
    names = umbel.read_names(model)
    assert (names.features, names.classes) == ((study.FEATURES, study.CLASSES) if case.data else ((), ()))
    assert reading.prepared(names) == pytest.approx(study.prepared(case.prepare), rel=1e-9)


def check_best_personal(file: Path, name: str, wanted: Federation, played: Deployment) -> None:
    """A silo is left the model that it evaluated in the best round, unless that is simply the global one."""
    case, best = played.case, wanted.best
    evaluated = best is not None and any(it.silo == name for it in played.rounds[best - 1].evaluations)
    if not (best and (case.private or case.algorithm in ("Ditto", "APFL"))):
        assert not file.exists()
    elif evaluated:
        then, found = copy.copy(wanted), load_file(file)
        then.silos = wanted.best_silos
        assert_model(found, then.personal(name, wanted.models[best].weights, wanted.models[best])[0])
        assert found.get("head", 0.0) == then.silos[name].head


def job_file(case: Case, folder: Path, **more: object) -> Path:
    shutil.copytree(HERE, folder / "job/reference", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(HERE / "quadratic.py", folder / "job")
    shutil.copy(HERE.parents[1] / "examples/custom-algorithm/feddyn.py", folder / "job")
    manifest = replace(case, continued=False).manifest()
    (folder / "job/job.yaml").write_text(yaml.safe_dump(manifest | {"spec": manifest["spec"] | more}))
    return folder / "job/job.yaml"


def history_of(run: Path) -> list[dict]:
    return [json.loads(line) for line in (run / "server/state/history.jsonl").read_text().splitlines()]


def assert_same_bits(run: umbel.Run, played: Deployment) -> None:
    assert run.outcome == "Complete"
    model = {name: array.tobytes() for name, array in played.layout.views(played.model.model).items()}
    assert {name: array.tobytes() for name, array in load_file(run.path / "model.safetensors").items()} == model
    for record, wanted in zip(history_of(run.path), played.board.rounds, strict=True):
        assert all(record.get(it) == wanted.get(it) for it in ("train", "evaluate", "best", "bySilo", "external"))
    check_names(played.case, run.path / "model.safetensors")
