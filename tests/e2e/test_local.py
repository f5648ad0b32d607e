"""The journeys on one machine."""

from pathlib import Path

import numpy as np
import pytest
from process.harness import processes

from . import datasets, evaluation, private
from .local import LocalRun, Simulation
from .run_job import run_job
from .table import REFUSED, ROUNDS, SILOS, Journey, through

pytestmark = [pytest.mark.process]

BACKENDS = {"simulate": Simulation, "run": LocalRun}


@through("simulate")
def test_in_a_simulation(journey: Journey, tmp_path: Path) -> None:
    with processes() as started:
        run_job(journey, Simulation(started, tmp_path), tmp_path)


@through("run")
def test_under_umbel_run(journey: Journey, tmp_path: Path) -> None:
    with processes() as started:
        run_job(journey, LocalRun(started, tmp_path), tmp_path)


@pytest.mark.frameworks
@pytest.mark.parametrize("name", BACKENDS)
def test_a_trainer_with_differential_privacy(name: str, tmp_path: Path) -> None:
    with processes() as started:
        private.run_job(BACKENDS[name](started, tmp_path, SILOS[-3:]), kills=name == "run")


@pytest.mark.parametrize(("name", "job"), [pair for pair in REFUSED if pair[0] in BACKENDS])
def test_what_a_backend_cannot_do_is_refused(name: str, job: str, tmp_path: Path) -> None:
    with processes() as started:
        backend = BACKENDS[name](started, tmp_path)
        datasets.write(backend.data, SILOS)
        backend.start(Journey("script", name, job, "none").manifests()[-1])
        assert backend.run.wait() == 2
    assert REFUSED[name, job] in backend.run.said()
    assert not backend.run.history()


@pytest.mark.parametrize("code", ["script", "client"])
def test_the_expected_model_is_that_of_federated_averaging(code: str, tmp_path: Path) -> None:
    """The journeys compare with a simulation. This compares that with plain NumPy, with a rate for each silo."""
    trains = [np.split(datasets.rows_of(number), 2)[0] for number in range(len(SILOS))]
    line = np.zeros(2)
    velocities = np.zeros((len(SILOS), 2))
    for epoch in range(ROUNDS):
        lines = np.tile(line, (len(SILOS), 1))
        for own, velocity, train, rate in zip(lines, velocities, trains, (0.2, 0.2, 0.3, 0.3), strict=True):
            for batch in np.split(train, 2):
                design = np.column_stack([batch[:, 0], np.ones(len(batch))])
                velocity[:] = 0.5 * velocity + design.T @ (design @ own - batch[:, 1]) / len(batch)
                own -= rate * 0.8**epoch * velocity
        line = np.average(lines, axis=0, weights=[len(train) for train in trains])
    with processes() as started:
        simulation = Simulation(started, tmp_path)
        datasets.write(simulation.data, SILOS)
        simulation.start(Journey(code, "simulate", "config", "none").uninterrupted(SILOS))
        assert simulation.ending().result["line"] == pytest.approx(line, rel=1e-5)


@pytest.mark.parametrize(("code", "gate"), [("script", "rows.csv"), ("counting", "validation")])
def test_an_evaluation_outlasts_its_server(code: str, gate: str, tmp_path: Path) -> None:
    with processes() as started:
        backend = LocalRun(started, tmp_path)
        datasets.write(backend.data, SILOS)
        with datasets.gate(backend.data / SILOS[-1] / gate) as is_reached:
            backend.start(evaluation.make_manifest(code, SILOS))
            backend.until(is_reached, "the last silo at its gate")
            backend.until(lambda: backend.metric("fl_silos", state="connected") >= 3, "the other silos")
            backend.kill_server()
        assert backend.ending()[:4] == ("Complete", "AllRoundsCommitted", [], None), backend.story()
    evaluation.check_estimates(backend.run.path / "server/state/history.jsonl")


@pytest.mark.parametrize("level", ["Quorum", "Everyone"])
def test_a_silo_drops_out_of_an_evaluation(level: str, tmp_path: Path) -> None:
    with processes() as started:
        backend = LocalRun(started, tmp_path)
        datasets.write(backend.data, SILOS)
        datasets.spoil(backend.data / SILOS[-1], "client")
        backend.start(evaluation.make_manifest("counting", SILOS, level))
        ending = backend.ending()
    if level == "Everyone":
        assert ending[:2] == ("Failed", "NothingEvaluated")
        assert "only 3 of 4 silos have evaluated, and secure aggregation needs 4" in backend.run.said()
    else:
        assert ending.outcome == "Complete"
        assert "the results lack 1 of 4 silos" in backend.run.said()
        evaluation.check_estimates(backend.run.path / "server/state/history.jsonl", silos=3)
