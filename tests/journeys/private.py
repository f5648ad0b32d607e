"""The journey of a trainer with differential privacy. Its noise is secret, so no simulation gives the same model."""

from __future__ import annotations

from collections.abc import Sequence

from manifests import job_manifest

from . import datasets
from .place import Place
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


def travel(place: Place, *, kills: bool = True) -> None:
    """Kills the last silo's client in the middle of round 2, which costs that silo its reserve of one training."""
    datasets.write(place.data, place.silos)
    manifest = make_manifest(place.silos)
    place.prepare(manifest)
    if kills:
        with datasets.gate(place.data / place.silos[-1] / "round-2") as is_reached:
            place.start(manifest)
            place.until(is_reached, "the last silo in round 2")
            place.kill_client(place.silos[-1])
    else:
        place.start(manifest)
    ending = place.ending()
    assert ending[:2] == ("Complete", "AllRoundsCommitted"), place.story()
    # Every silo's slope is at least 1, and the steps are too short to pass that. The noise is a tenth of a gradient.
    assert 0 < ending.result["line"][0] < 1
