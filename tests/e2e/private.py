"""The journey of a trainer with differential privacy. Its noise is secret, so no simulation gives the same model."""

from collections.abc import Sequence

from manifests import job_manifest

from . import datasets
from .backend import Backend
from .table import PRIVATE_SCRIPT, ROUNDS, Object

EPSILON = 8.0
PACKAGES = ("torch", "transformers", "accelerate", "opacus")


def make_manifest(silos: Sequence[str]) -> Object:
    spec = {
        "app": {"script": PRIVATE_SCRIPT, "args": ["{data}"], "sample": "sample"},
        "rounds": {"total": ROUNDS},
        "metrics": [{"name": "loss", "min": 0, "max": 20}],
        "privacy": {"differentialPrivacy": {"unit": "Example", "epsilon": EPSILON, "delta": 1e-5, "clip": 1}},
        "silos": [{"name": silo, "dataset": silo} for silo in silos],
    }
    return job_manifest(f"private-{silos[-1]}", spec)


def run_job(backend: Backend, *, kills: bool = True) -> None:
    """Kills the last silo's client in the middle of round 2, which costs that silo its reserve of one training."""
    datasets.write(backend.data, backend.silos)
    manifest = make_manifest(backend.silos)
    backend.prepare(manifest)
    if kills:
        with datasets.gate(backend.data / backend.silos[-1] / "round-2") as is_reached:
            backend.start(manifest)
            backend.until(is_reached, "the last silo in round 2")
            backend.kill_client(backend.silos[-1])
    else:
        backend.start(manifest)
    ending = backend.ending()
    assert ending[:2] == ("Complete", "AllRoundsCommitted"), backend.story()
    # Every silo's slope is at least 1, and the steps are too short to pass that. The noise is a tenth of a gradient.
    assert 0 < ending.result["line"][0] < 1
