"""Random lives of a device, for the clients in Python and in C. The server counts what the device really spends."""

import json
import random
from collections import Counter
from pathlib import Path
from typing import Protocol

BOUND = 2  # the trainings that make one privacy budget
BOUNDED = json.dumps({"unit": "Member", "rounds": 10, "evaluations": 0, "max_participations": BOUND})
UNBOUNDED = json.dumps({"unit": "Member", "rounds": 1, "evaluations": 0})  # one round, and one attempt in reserve
APPROVED = {None: 1, "1": 1, "2": 2, "3": 3, "all": 0}  # the budgets that each value of --jobs approves
EVENTS = (
    "round",
    "round",
    "restart",
    "other option",
    "recreated job",
    "recreated job",
    "earlier job",
    "emptied server",
    "lost answer",
)


class Device(Protocol):
    async def start(self, jobs: str | None) -> None: ...

    async def stop(self) -> None: ...

    async def train(self, uid: str, round_: int, noise: str = BOUNDED, *, answers: bool = True) -> bool:
        """Offers a task of this job in a new session. Returns whether the server has got an update.

        Without ``answers``, the session ends before the device hears that.
        """


async def live(device: Device, state: Path, seed: int, steps: int) -> None:
    """Takes the device through random events and one fault of a file, and checks its spending after each task."""
    draw = random.Random(seed)
    jobs = draw.choice([None, None, "1", "2"])
    approved = APPROVED[jobs]
    rounds = {"job-0": 0}
    uid = "job-0"
    sums: Counter[str] = Counter()
    backups: list[tuple[Path, bytes]] = []
    fault_at = draw.randrange(1, steps - 2)
    noise = (BOUNDED, UNBOUNDED)[seed % 2]
    story = [noise, f"--jobs {jobs}"]
    await device.start(jobs)
    for step in range(steps):
        event = "fault" if step == fault_at else draw.choice(EVENTS) if step else "round"
        if event in ("restart", "other option", "fault"):
            await device.stop()
            if event == "other option":
                jobs = draw.choice(list(APPROVED))
                approved = max(approved, APPROVED[jobs])
                event = f"--jobs {jobs}"
            elif event == "fault":
                event = _damage(draw, state, backups)
            await device.start(jobs)
        elif event == "recreated job":
            uid = f"job-{len(rounds)}"
            rounds[uid] = 0
        elif event == "earlier job":
            uid = draw.choice(list(rounds))
        elif event == "emptied server":
            rounds[uid] = 0
        rounds[uid] += 1
        story.append(event)
        if event == "lost answer":  # and then a server without its state gives the same task
            sums.update([uid] * await device.train(uid, rounds[uid], noise, answers=False))
        sums.update([uid] * await device.train(uid, rounds[uid], noise))
        assert sums, "a new device takes its first task"
        assert len(sums) <= approved, (sums, story)
        assert max(sums.values()) <= BOUND, (sums, story)
        backups += [(path, path.read_bytes()) for path in _files(state)]
    await device.stop()


def _files(state: Path) -> list[Path]:
    """The files that a device writes before it sends a result. It may be replacing others at this moment."""
    names = ("jobs.json", "count-copies.json", "participations.json", "has-participated")
    names_in_c = ("participations", "participations.copy", "initialized")
    return [state / name for name in (*names, *names_in_c) if (state / name).exists()]


def _damage(draw: random.Random, state: Path, backups: list[tuple[Path, bytes]]) -> str:
    outdated = [(path, content) for path, content in backups if content != path.read_bytes()]
    if outdated and draw.random() < 0.7:
        path, content = draw.choice(outdated)
        path.write_bytes(content)
        return f"restored {path.name}"
    path = draw.choice(_files(state))
    path.unlink()
    return f"deleted {path.name}"
