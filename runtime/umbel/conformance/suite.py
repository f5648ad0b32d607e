"""All checks by name, in the order in which they are shown.

Each plays the server for one new process of the client. The docstring of its function says what a client has to do.
"""

import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from umbel.conformance import checks, participations, refusals, transfers
from umbel.conformance.scenario import Scenario

Play = Callable[[Scenario], Awaitable[None]]

PERMANENT = {
    "obeys": "NOT_A_MEMBER",
    "obeys-version": "NO_COMMON_VERSION",
    "obeys-examples": "BAD_EXAMPLE_COUNT",
    "obeys-replaced": "REPLACED",
    "obeys-protocol": "PROTOCOL_ERROR",
}


@dataclass(frozen=True)
class Check:
    """One check of a client. ``impostor`` says what is wrong with the server's certificate in this check."""

    play: Play
    promise: str
    impostor: str = ""


def _named(*plays: Play) -> dict[str, Check]:
    return {play.__name__: Check(play, inspect.getdoc(play) or "") for play in plays}


CHECKS = {
    **_named(checks.joins, checks.trains, checks.subtracts, checks.evaluates, checks.cancels, checks.ignores),
    **_named(checks.regularises, checks.hurries, checks.returns, checks.finishes, checks.ends),
    **_named(transfers.verifies, transfers.downloads, transfers.skips),
    **_named(transfers.repeats, transfers.resends, transfers.uploads, transfers.persists, transfers.desists),
    **_named(transfers.drops, transfers.concedes, transfers.keeps, transfers.yields, transfers.expires),
    **_named(refusals.waits, refusals.slows, refusals.rests),
    **_named(participations.counts, participations.recounts, participations.remembers),
    **{
        name: Check(partial(refusals.obeys, reason=reason), f"{inspect.getdoc(refusals.obeys)} {reason}")
        for name, reason in PERMANENT.items()
    },
    **{
        f"distrusts-{what}": Check(refusals.distrusts, f"{inspect.getdoc(refusals.distrusts)} {what}", what)
        for what in ("name", "authority")
    },
}
