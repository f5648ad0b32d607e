"""What the tests of a client with several ranks under Slurm share."""

from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase

from .user import SlurmUser

LOOPBACK = {"GLOO_SOCKET_IFNAME": "lo"}


async def completed(user: SlurmUser, id: str) -> None:
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Completed", user.said()
