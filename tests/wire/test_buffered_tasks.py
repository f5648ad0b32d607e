"""What a real server's tasks say in buffered mode."""

from pathlib import Path

import pytest

from .cohort import SILOS, gathered
from .deployment import deployed, manifest

pytestmark = pytest.mark.process


async def test_a_task_names_the_oldest_round_whose_updates_may_count_beside_it(tmp_path: Path) -> None:
    rounds = {"mode": "Buffered", "total": 9, "updates": 3, "quorum": 3, "timeoutSeconds": 300, "gatherSeconds": 86_400}
    with deployed(tmp_path, manifest(SILOS, rounds=rounds)) as server:
        async with gathered(server) as cohort:
            for silo in SILOS[:3]:
                await cohort.send(silo)
            cohort.settled = True  # the server ends with this test
            following = await cohort.members[SILOS[0]].task(after=1)
    assert (cohort.task.oldest_round, following.round, following.oldest_round) == (0, 2, 1)
