"""Decides whose turn it is where jobs compete for a silo. Pure.

Two jobs that each hold one silo's GPU and wait for the other's would wait forever. The hub does not know how many
devices a silo has, so it finds out by trying: one job at a time, the oldest first, starts its clients, and is admitted
once none of them waits for room. Jobs that need nothing scarce in common do not wait for each other.

A job needs in a silo the devices that its manifest names there, a slot if the site limits its clients, and whatever
its client was found to lack. It waits only for older jobs that are not admitted, and for admitted ones. An admitted job
trains and ends, or else it steps back after a while. So there is no deadlock.

A job that waits only for its sites' queues keeps its turn, unless it is deadlocked there (see `deadlocks.py`).
A job that too few silos accept cannot use a turn. It goes last, and gives up the room that another job waits for.
"""

from collections.abc import Iterable
from dataclasses import replace

from umbel_operator.hub.job_queue import ANYTHING, CLIENT_SLOT, DEADLOCK_SECONDS, JobQueue, Request, Turn
from umbel_operator.hub.planning.deadlocks import deadlocked_older_jobs

START_SECONDS = 120.0  # a silo's scheduler has scheduled a client, or has said that it cannot, within this time
LEAVE_SECONDS = 120.0  # a client that was told to stop has left its silo within this time


def next_turn(request: Request, queue: JobQueue, now: float) -> Turn:
    """Returns the job's position, given that of all others."""
    before = queue.turns.get(request.uid) or Turn(request, "Admitted" if request.admitted else "Waiting")
    # A silo that cannot see its cluster now is taken to lack what it has lacked before.
    last_known = {silo: names for silo, names in before.request.lacks.items() if silo in request.unclear}
    if last_known:
        request = replace(request, lacks={**last_known, **request.lacks})
    lacking = {silo: before.lacked.get(silo, frozenset()) | names for silo, names in request.lacks.items()}
    turn = replace(before, request=request, lacked={**before.lacked, **lacking}, busy=frozenset(), until=None)
    if turn.stage == "Admitted":
        return _while_admitted(turn, queue, now)
    if request.asking:
        return replace(turn, stage="Asking")
    return _before_admission(turn, queue, now)


def _before_admission(turn: Turn, queue: JobQueue, now: float) -> Turn:
    request = turn.request
    busy = _needed_by_an_older_job(turn, queue) or _without_a_slot(turn, queue) or _kept_for_pauses(turn, queue)
    if busy:
        return replace(turn, stage="Waiting", since=None, busy=busy)
    turn = replace(turn, deadlocked_since=None)
    blocked = _blocked(turn, queue, now)
    if blocked:
        return blocked
    since = turn.since if turn.stage == "Trying" and turn.since is not None else now
    if now < since + START_SECONDS and any(_may_be_busy(turn, silo, queue, now) for silo in request.starting):
        return replace(turn, stage="Trying", since=since, until=since + START_SECONDS)
    return _while_admitted(replace(turn, stage="Admitted", since=now), queue, now)


def _while_admitted(turn: Turn, queue: JobQueue, now: float) -> Turn:
    request = turn.request
    deadlocked = deadlocked_older_jobs(turn, queue)
    if deadlocked:
        return _yield_when_due(turn, deadlocked, now)
    turn = replace(turn, deadlocked_since=None)
    is_queued = request.queued and not _has_lost_room_to_a_waiting_job(turn, queue)
    if request.trains or (is_queued and not request.lacks_members):
        return replace(turn, since=None, lacked={} if request.trains else turn.lacked)
    since = now if turn.since is None else turn.since
    blocked = _blocked(turn, queue, now)
    if blocked and not request.begun:  # a job that was admitted at the same time has taken the room
        return _before_admission(replace(turn, stage="Waiting"), queue, now)
    # Stepping back stops the job's clients, which may train on through an outage of their links or of their server.
    until = since + max(turn.stall_seconds, request.patience if request.begun else 0.0)
    if request.lacks_members and (now >= until or not request.begun) and (yielded := _give_up_room(turn, queue, now)):
        return yielded
    if now < until:
        return replace(turn, since=since, until=until)
    waiting = frozenset(other.request.uid for other in queue.others(turn) if _waits_for(other, turn))
    if is_queued or (not waiting and not blocked):
        return replace(turn, since=since)
    if waiting:
        # The time doubles with each turn, so that clients which are slow to load their data finish in the end.
        stall_seconds = 2 * turn.stall_seconds if request.loading else turn.stall_seconds
        turn = replace(turn, stepped_back=now, yielded_to=waiting, stall_seconds=stall_seconds)
    return replace(turn, stage="Waiting", since=None, until=now)


def _has_lost_room_to_a_waiting_job(turn: Turn, queue: JobQueue) -> bool:
    """Whether the room of an evicted client has gone to a job that waits for this one, so that neither can go on."""
    lacks = turn.request.lacks
    others = queue.others(turn) if lacks else ()
    return any(_waits_for(other, turn) and any(_holds(other, silo) for silo in lacks) for other in others)


def _give_up_room(turn: Turn, queue: JobQueue, now: float) -> Turn | None:
    """Stops a job that cannot reach its quorum, until a job that waits for its room trains. None if no job waits."""
    wanted = {
        other.request.uid: {silo for silo in _silos_without_room(other, queue) if _holds(turn, silo)}
        for other in queue.others(turn)
        if not other.request.lacks_members
    }
    contested = frozenset(silo for silos in wanted.values() for silo in silos)
    if not contested:
        return None
    return replace(
        turn,
        stage="Waiting",
        since=None,
        lacked={**turn.lacked, **dict.fromkeys(contested, frozenset({ANYTHING}))},
        yielded_to=frozenset(uid for uid, silos in wanted.items() if silos),
        until=now,
    )


def _silos_without_room(turn: Turn, queue: JobQueue) -> frozenset[str]:
    """Returns the silos in which the job's client waits for a slot, for resources, or in a Kubernetes queue."""
    silos = turn.request.gated.union(turn.request.lacks)
    if turn.stage == "Waiting":
        return silos | _without_a_slot(turn, queue) | _kept_for_pauses(turn, queue)
    return silos


def _yield_when_due(turn: Turn, older: list[Request], now: float) -> Turn:
    """Stops the youngest job of a lasting deadlock, until one of the ``older`` jobs that wait for it trains."""
    since = now if turn.deadlocked_since is None else turn.deadlocked_since
    if now < since + DEADLOCK_SECONDS:
        return replace(turn, deadlocked_since=since, until=since + DEADLOCK_SECONDS)
    contested = frozenset(silo for other in older for silo in other.gated & turn.request.running)
    return replace(
        turn,
        stage="Waiting",
        since=None,
        lacked={**turn.lacked, **dict.fromkeys(contested, frozenset({ANYTHING}))},  # a quota may cover any resource
        busy=contested,
        stepped_back=now,
        yielded_to=frozenset(other.uid for other in older),
    )


def _needed_by_an_older_job(turn: Turn, queue: JobQueue) -> frozenset[str]:
    """Returns the silos in which one of the jobs that go first needs the same as this one."""
    for other in queue.others(turn):
        goes_first = other.stage != "Admitted" or other.request.uid in turn.yielded_to
        if goes_first and (turn.competes or other.competes) and other.rank < turn.rank:
            contested = _contested(turn, other)
            if contested:
                return contested
    return frozenset()


def _contested(turn: Turn, other: Turn) -> frozenset[str]:
    """Returns the silos in which both jobs need the same."""
    shared = turn.request.needs.keys() & other.request.needs.keys()
    return frozenset(silo for silo in shared if _overlap(_needs(turn, silo), _needs(other, silo)))


def _without_a_slot(turn: Turn, queue: JobQueue) -> frozenset[str]:
    admitted = [other for other in queue.others(turn) if other.stage == "Admitted"] if turn.request.limits else []
    limits = turn.request.limits.items()
    return frozenset(silo for silo, limit in limits if sum(other.runs_in(silo) for other in admitted) >= limit)


def _kept_for_pauses(turn: Turn, queue: JobQueue) -> frozenset[str]:
    """Returns the silos in which this job could take the room that an admitted job's client frees for a pause.

    While that client is paused, the hub cannot find out whether there is room for both. If there was none, this job's
    client must not wait in the silo's scheduler either, which would start it during the next pause.
    """
    kept: set[str] = set()
    for other in queue.others(turn) if turn.request.pausing else ():
        if other.stage == "Admitted":
            shared = turn.request.pausing & other.request.pausing
            kept |= {silo for silo in shared if silo in other.request.paused or silo in turn.lacked}
    return frozenset(kept)


def _blocked(turn: Turn, queue: JobQueue, now: float) -> Turn | None:
    """Returns the job's position if a client of it waits for room that other jobs have, or have just given up. A client
    that lacks room for another reason is like any that fails to start."""
    lacks = turn.request.lacks
    if not lacks:
        return None
    # A job that only tries must not send an admitted one back, or the two would take turns without ever training.
    rivals = [other for other in queue.others(turn) if other.stage == "Admitted" or turn.stage != "Admitted"]
    occupied = {silo for silo in lacks if any(_holds(other, silo) for other in rivals)}
    vacated = {silo for silo in lacks.keys() - occupied if _was_just_vacated(silo, queue, now)}
    if not occupied and not vacated:
        return None
    until = min((queue.vacated[silo] + LEAVE_SECONDS for silo in vacated), default=None)
    return replace(turn, stage="Blocked", since=None, busy=frozenset(occupied | vacated), until=until)


def _holds(turn: Turn, silo: str) -> bool:
    """Whether the job's client has room in the silo. It may have any device there, because a site can add some."""
    return turn.runs_in(silo) and silo not in turn.request.lacks


def _waits_for(waiting: Turn, holder: Turn) -> bool:
    if waiting.stage == "Waiting":
        has_its_slot = any(CLIENT_SLOT in holder.request.needs.get(silo, ()) for silo in waiting.busy)
        keeps_room = not waiting.busy.isdisjoint(holder.request.pausing)
        return has_its_slot or keeps_room or holder.request.uid in waiting.yielded_to
    return any(_holds(holder, silo) for silo in waiting.request.lacks)


def _may_be_busy(turn: Turn, silo: str, queue: JobQueue, now: float) -> bool:
    if turn.request.needs[silo] or _was_just_vacated(silo, queue, now):
        return True
    return any(other.runs_in(silo) for other in queue.others(turn))


def _was_just_vacated(silo: str, queue: JobQueue, now: float) -> bool:
    return silo in queue.vacated and now < queue.vacated[silo] + LEAVE_SECONDS


def _needs(turn: Turn, silo: str) -> frozenset[str]:
    """Returns what the manifest names in this silo, and what the client was found to lack there."""
    return turn.request.needs[silo] | turn.lacked.get(silo, frozenset())


def _overlap(one: frozenset[str], other: frozenset[str]) -> bool:
    return ANYTHING in one or ANYTHING in other or not one.isdisjoint(other)


def unknown_turn(uid: str, silos: Iterable[str]) -> Turn:
    """Returns the position of a job that has clients in these silos, while nothing else is known of it."""
    needs = dict.fromkeys(silos, frozenset({ANYTHING}))
    return Turn(Request(uid, (0.0, "", ""), needs, admitted=True, trains=True), "Admitted")
