"""What the hub shows for a script without spec.rounds.total, and what it tells the server."""

import json

from unit.operator.hub.world import World

from umbel_operator.cli.results import job_screen
from umbel_operator.cli.submit.as_run import to_status

SCRIPT = {"image": "a/b", "script": "train.py"}


def test_the_status_has_the_length_of_the_loop_while_the_server_knows_it() -> None:
    world = World(app=SCRIPT, rounds={})
    world.settle()
    assert world.status["round"] == {"number": 0, "attempt": 0, "progress": "0"}
    assert "total" not in json.loads(world.one("ConfigMap")["data"]["job.json"])["spec"]["rounds"]
    world.serve("Training", 2, total=80)
    world.settle()
    assert "2 of at most 80 rounds" in job_screen.headline(world.obj)
    world.serve("Training", 81, total=None)
    world.settle()
    assert world.status["round"] == {"number": 81, "attempt": 1, "progress": "81"}
    assert (to_status(world.obj).round, to_status(world.obj).total) == (82, None)
    world.serve("Complete", 90, total=None)
    world.settle()
    assert world.status["round"]["progress"] == "90/90"
