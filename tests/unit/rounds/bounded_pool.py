"""Plays rounds with a pool whose job has maxParticipations."""

from unit.rounds.play import Play, job
from unit.rounds.pool_rounds import SMALL, phones

from umbel.rounds import events as ev
from umbel.rounds.members.pool_membership import PoolMembership

NOISE = {"unit": "Member", "epsilon": 2, "delta": 1e-5, "clip": 1, "maxParticipations": 2}


def start(waiting: int = 100, rest: float = 0, **spec) -> Play:
    rounds = {"updates": 3, "overSelection": 1.0, "gatherSeconds": 30}
    bounded = job(0, pool={"name": "phones"}, rounds=rounds, privacy={**SMALL, "differentialPrivacy": NOISE}, **spec)
    return Play(bounded, members=PoolMembership("phones", updates=3, waiting=waiting, rest=rest, seed=7, now=1000.0))


def join(play: Play, *numbers: int, left: int) -> None:
    for name in phones(*numbers):
        play.sessions[name] = play.sessions.get(name, 0) + 1
        play.tell(ev.Joined(name, play.sessions[name], 10, participations_left=left))
