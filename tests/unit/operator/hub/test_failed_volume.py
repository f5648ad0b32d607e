"""What a failed job notes on its model volume."""

import json

from umbel_operator.api import names

from .world import World


def test_the_volume_of_a_failed_job_names_its_best_round() -> None:
    world = World()
    world.settle()
    best = {"round": 1, "metric": "loss", "value": 0.5, "digest": "sha256:1", "path": "/state/job/best"}
    model = {"round": 2, "digest": "sha256:2", "path": "/state/job/model", "best": best}
    world.serve("Failed", rounds=2, reason="TooManyFailures", model=model)
    world.settle()
    (volume,) = (obj for obj in world.objects.values() if obj["kind"] == "PersistentVolumeClaim")
    failure = json.loads(volume["metadata"]["annotations"][names.FAILURE])
    assert failure == {"reason": "TooManyFailures", "round": 2, "bestRound": 1}
