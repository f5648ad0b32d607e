"""One client over the two nodes of a site: its ranks train together, and stop together."""

from pathlib import Path

import pytest
from process.harness import Processes, manifest
from umbel_slurm.processes import is_alive

from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase

from .rank_jobs import LOOPBACK, completed
from .served_job import ALONE, SILO, Federation, worked
from .user import SlurmUser

pytestmark = pytest.mark.slurm

ADDING = '''
import gc, os, time
from pathlib import Path
import numpy as np
import umbel
from umbel.client.ranks.points import Points

HERE = Path(__file__).parent

class Adding(umbel.Client):
    def initial(self, ctx):
        return {"weight": np.zeros(4, np.float32)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        """Says at which step the rank is. The first does not end its fifth until it is told to stop or to go on."""
        points = next((it for it in gc.get_objects() if type(it) is Points), None)  # where the first rank may stop
        for step in ctx.steps(range(1, 13)):
            (HERE / f"round-{ctx.round}.rank-{ctx.rank}").write_text(str(step))
            parameters["weight"] += self.sum_of_all(ctx, step)
            while ctx.rank == 0 and step == 5 and not points.decided and not (HERE / "go").exists():
                time.sleep(0.05)
        return umbel.Update(parameters)

    def sum_of_all(self, ctx, step):
        """Waits for every rank, for ever if one does not come."""
        name = f"{os.environ['SLURM_JOB_ID']}.{ctx.round}.{step}"
        (HERE / f"{name}.{ctx.rank}").touch()
        ranks = [HERE / f"{name}.{rank}" for rank in range(ctx.world_size)]
        while not all(path.exists() for path in ranks):
            time.sleep(0.01)
        return len(ranks)

app = Adding()
'''


def step(folder: Path, rank: int) -> int:
    """Returns the step that the rank has reached in its first round."""
    path = folder / f"round-1.rank-{rank}"
    return int(path.read_text() or 0) if path.exists() else 0


def adding(processes: Processes, folder: Path, **rounds: int) -> Federation:
    """Its client adds up numbers of all ranks at every step, as others do with gradients. It does without torch, whose
    import takes longer than all else in these tests."""
    (folder / "adding.py").write_text(ADDING.strip())
    made = manifest([SILO], **ALONE, rounds={"timeoutSeconds": 600, **rounds}, evaluation={"everyRounds": 0})
    made["spec"]["app"] = {"client": "adding:app"}
    return Federation(processes, folder, made, folder)


@pytest.mark.parametrize("how", ["TERM", "WrapUp"])
async def test_both_nodes_stop_at_the_same_step(
    large_site_user: SlurmUser, processes: Processes, tmp_path: Path, how: str
) -> None:
    """Without agreement the second rank, a step ahead, would wait for the first in a reduction for ever."""
    pace = {"timeoutSeconds": 120, "graceSeconds": 60} if how == "WrapUp" else {}
    federation = adding(processes, tmp_path, total=2, **pace)
    command = federation.client("--rank-host", "127.0.0.1", "--stop-seconds", "60", **LOOPBACK)
    id = await large_site_user.submit(command, tasks=2, nodes=2)
    await large_site_user.until(id, lambda *_: step(tmp_path, 1) == 6)
    if how == "TERM":
        await large_site_user.slurm.cancel(id, "TERM")
        found, standing = await large_site_user.until_phase(id, JobPhase.ENDED)
        assert (standing.reason, found.exit_code) == ("Stopped", 75), large_site_user.said()
        assert "round 1: update accepted (6 steps)" in large_site_user.said()
    await large_site_user.until(id, lambda *_: bool(federation.history()))
    assert step(tmp_path, 0) == step(tmp_path, 1) == 6
    (tmp_path / "go").touch()
    last = await large_site_user.submit(command, tasks=2, nodes=2) if how == "TERM" else id
    await completed(large_site_user, last)
    assert worked(federation.history()) == [(1, 0), (0, 1)]


async def test_a_node_that_is_lost_ends_all_ranks(
    large_site_user: SlurmUser, processes: Processes, tmp_path: Path
) -> None:
    """No rank waits in a reduction for the lost one. The next attempt trains the round."""
    federation = adding(processes, tmp_path, total=1)
    command = federation.client("--rank-host", "127.0.0.1", **LOOPBACK)
    id = await large_site_user.submit(command, tasks=2, nodes=2)
    await large_site_user.until(id, lambda *_: step(tmp_path, 1) == 6)
    here = large_site_user.site.processes(id)
    large_site_user.site.lose_node("n2")
    await large_site_user.until_phase(id, JobPhase.ENDED)
    assert "rank 1: the other rank disconnected" in large_site_user.said()
    assert not any(is_alive(pid) for pid in here)
    large_site_user.site.start_daemon("n2")
    large_site_user.site.await_nodes("n1", "n2")
    (tmp_path / "go").touch()
    await completed(large_site_user, await large_site_user.submit(command, tasks=2, nodes=2))
    assert (federation.history()[-1]["outcome"], federation.history()[-1]["full"]) == ("Committed", 1)
