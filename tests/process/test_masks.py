"""Secure aggregation between real processes, for what only they can show. The unit tests have the protocol."""

import json
import signal
from pathlib import Path

import pytest
import yaml
from safetensors.numpy import load_file

import umbel

from .harness import Run, Simulate, manifest, wait_for

pytestmark = pytest.mark.process

SILOS = [f"silo-{number}" for number in range(1, 5)]
MASKS = {"secureAggregation": "Quorum"}
KMEANS = Path(__file__).parents[2] / "examples/kmeans"


@pytest.mark.essential
def test_a_killed_server_repeats_partial_work_and_a_dropout_over_http(run: Run) -> None:
    """In round 1 one silo's code raises. In round 2 one is told to end and sends 3 of its 8 steps, and then the server
    dies between the unmasking and the checkpoint."""
    run.control.order("fit.1.silo-4", "raise")
    run.control.order("fit.2.silo-2", "slow")
    job = manifest(
        SILOS,
        privacy=MASKS,
        rounds={"total": 2, "timeoutSeconds": 120, "partialUpdates": "Rescale"},
        server={"transports": ["http"]},
    )
    run.start(job, launcher={"UMBEL_TEST_PAUSE": "0.2", "UMBEL_TEST_KILL": "before-checkpoint:2"})
    run.control.await_all(SILOS, "fit", 2)
    run.client("silo-2").send_signal(signal.SIGTERM)
    wait_for((run.control.folder / "killed-before-checkpoint-2").exists, "the server to be killed")
    run.control.end("fit.2.silo-2")
    run.complete()
    first, last = run.history()[0], run.history()[-1]
    assert [(it["full"], it["partial"], it["train"]) for it in (first, last)] == [
        (3, 0, {"loss": 1.0}),
        (3, 1, {"loss": 0.5}),
    ]
    assert last["attempt"] > 1
    assert last["evaluate"]["loss"] == 0.333
    assert load_file(run.path / "model.safetensors")["norm.count"] == 4


def test_a_client_without_the_approved_terms_is_refused_with_the_remedy(run: Run, simulate: Simulate) -> None:
    run.control.order("fit", "hold")
    run.start(manifest(privacy=MASKS))
    command = [word for word in run.client("silo-1").cmdline()[3:] if word]  # a fork pads it with empty words
    place = command.index("--privacy")
    del command[place : place + 2]
    command[command.index("--state") + 1] = str(run.path / "other")
    output = run.path / "refused.log"
    assert run.processes.start(command, output=output, environment={"UMBEL_TEST_CONTROL": "."}).wait(60) != 0
    assert "pass the manifest to `umbel client` with --privacy" in output.read_text()
    run.control.end("fit")
    run.complete()
    plain = load_file(simulate(manifest()).path / "model.safetensors")
    assert {name: it.tobytes() for name, it in load_file(run.path / "model.safetensors").items()} == {
        name: it.tobytes() for name, it in plain.items()
    }


def test_masks_change_no_digit_of_a_programs_result(tmp_path: Path) -> None:
    job = yaml.safe_load((KMEANS / "job.yaml").read_text())
    job["spec"]["privacy"] = {"secureAggregation": "Everyone"}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    (tmp_path / "kmeans.py").write_text((KMEANS / "kmeans.py").read_text())
    masked = umbel.run(tmp_path / "job.yaml", out=tmp_path / "masked", quiet=True)
    plain = umbel.simulate(KMEANS / "job.yaml", out=tmp_path / "plain", quiet=True)
    one, other = (json.loads((it.path / "result.json").read_text()) for it in (masked, plain))
    assert one == other
