"""One job's life with several troubles, which `test_stored_status` compares with a recording of release 0.10.0."""

from collections.abc import Iterator

from .world import SILOS, World

IMAGE = f"registry.example.org/digits@sha256:{'a' * 64}"
UNCHANGED = "2 rounds were committed, but no silo has changed the model: check the client"


def play() -> Iterator[tuple[str, World]]:
    """Yields the name of each step, and the hub once it has settled. Its Events are those of that step."""
    world = World(app={"client": "digits.client:app", "image": IMAGE}, rounds={"total": 2, "updates": 3, "quorum": 3})
    connected = [{"name": silo, "state": "Connected"} for silo in SILOS[:3]]

    def settle(step: str) -> tuple[str, World]:
        world.events.clear()
        world.settle()
        return step, world

    world.settle()
    world.serve("Gathering", reason="QuorumNotConnected", message="0 members are connected")
    world.settle()
    world.answers = dict.fromkeys(SILOS[2:], "Denied")
    yield settle("two silos deny the job")
    del world.answers[SILOS[2]]
    world.serve(rounds=1, silos=connected)
    yield settle("one of them relents")
    world.silo(SILOS[0], alive=False)
    yield settle("the agent of a connected silo falls silent")
    ended = [{**row, "state": "Ended", "rounds": "All"} for row in connected]
    ended.append({"name": SILOS[3], "state": "Ended", "rounds": "None"})
    world.serve("Complete", rounds=2, reason="AllRoundsCommitted", message=UNCHANGED, silos=ended, handedOver=True)
    yield settle("the job completes")
