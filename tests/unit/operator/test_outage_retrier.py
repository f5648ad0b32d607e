"""Which errors a long wait outlasts. The answers are played, in virtual time; tests/api restarts a real API server."""

import itertools
import math
from collections.abc import Iterable
from unittest.mock import AsyncMock

import pytest
from unit.operator.invariants.virtual import Clock, run

from umbel_operator.cli import outage_retrier
from umbel_operator.kube import ApiError


def wait(statuses: Iterable[int], *, is_starting: bool = False, deadline: float = math.inf) -> tuple[int, int]:
    """After one good answer, the API server gives these. Returns the one that ends the call, and its time."""
    outcome = []

    async def play() -> None:
        kube = AsyncMock()
        kube.request.side_effect = ApiError(403, "Forbidden", 'cannot get path "/readyz"') if is_starting else None
        answers = (200 if status == 200 else ApiError(status, "", "") for status in itertools.chain([200], statuses))
        request = AsyncMock(side_effect=answers)
        retrier = outage_retrier.OutageRetrier(kube, lambda _: None, deadline)
        await retrier.call(request)
        try:
            status = await retrier.call(request)
        except ApiError as error:
            status = error.status
        outcome.append((status, round(Clock.monotonic())))

    run(play(), outage_retrier)
    return outcome[0]


@pytest.mark.parametrize("statuses", [[0, 0, 403, 403], [503, 401, 403], [500], [401] * 100, [0] * 200 + [403] * 30])
def test_a_restart_and_an_expired_login_are_outlasted(statuses: list[int]) -> None:
    assert wait([*statuses, 200])[0] == 200


def test_a_restart_between_two_requests_is_outlasted() -> None:
    assert wait([403, 403, 403, 200], is_starting=True)[0] == 200


def test_a_wrong_role_is_reported_at_once_or_a_minute_after_an_outage() -> None:
    assert wait(itertools.repeat(403)) == (403, 0)
    assert wait(itertools.chain([0], itertools.repeat(403))) == (403, 60)


def test_a_login_that_nobody_renews_ends_the_wait_after_an_hour() -> None:
    assert wait(itertools.repeat(401)) == (401, 3600)


def test_an_outage_is_not_waited_out_after_the_deadline() -> None:
    assert wait(itertools.repeat(503), deadline=4.5) == (503, 5)
