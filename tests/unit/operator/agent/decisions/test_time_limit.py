"""policy.maxSeconds limits a client by the silo's own clock, whatever the job declares."""

from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.bench import FINAL, PROCESS, Bench, Machine, Queue
from unit.operator.agent.silo import UNASKED, World, client, site_file

from umbel.status import reasons
from umbel_operator.agent.backends.slurm.jobs import SubmitJob
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.decisions.time_limit import seconds_left, within_time_limit
from umbel_operator.agent.settings.site import SiteFile

SPAN = 40_000.0  # more than a bench waits by itself
SHORT = {"images": ["*"], "requireDigest": False, "maxSeconds": 40_000, **UNASKED}
BRIEF: dict[str, Any] = {"activeDeadlineSeconds": 60}  # the deadline that the job declares
POLICY = site_file(policy=SHORT).policy
USED_UP = ("False", "TimeUsedUp")


@pytest.mark.parametrize(
    ("begun", "now", "remaining"), [(None, 9e9, SPAN), (0.0, 0.0, SPAN), (0.0, 39_999.0, 1.0), (0.0, 9e9, 0.0)]
)
def test_the_time_counts_from_the_first_start(begun: float | None, now: float, remaining: float) -> None:
    assert seconds_left(POLICY, begun, now) == remaining
    assert seconds_left(site_file().policy, begun, now) is None


def test_the_client_may_use_its_last_second() -> None:
    allowed = Decision(reasons.POLICY_ALLOWS)
    assert within_time_limit(client(), allowed, POLICY, 0.0, 39_999.0) == allowed
    assert within_time_limit(client(), allowed, POLICY, 0.0, 39_999.0).again == 1.0
    assert within_time_limit(client(), allowed, POLICY, 0.0, 40_000.0).reason == "TimeUsedUp"
    assert within_time_limit(client(), allowed, POLICY, None, 9e9).allowed, "one that never ran has all of it"
    assert within_time_limit(client(), Decision("Denied"), POLICY, 0.0, 9e9).reason == "Denied"
    assert within_time_limit(client(desiredState="Finished"), allowed, POLICY, 0.0, 9e9).allowed


def brief[B: Bench](bench: B) -> B:
    """A client whose job declares a short duration."""
    bench.change(**BRIEF)
    return bench


def machine_site(**policy: Any) -> SiteFile:
    return site_file(datasets={"named": {}}, process=PROCESS, policy={**SHORT, **policy})


def passes_by(bench: Bench) -> None:
    """Lets time pass to the moment that the passes ask for, and on until nothing is written."""
    assert bench.again is not None
    bench.now += bench.again
    bench.settle()


def test_a_process_is_stopped_when_its_time_is_up(tmp_path: Path) -> None:
    machine = brief(Machine(tmp_path, policy=SHORT))
    machine.begin()
    begun = machine.only.begun
    assert machine.alive
    passes_by(machine)
    assert begun is not None
    assert machine.now - begun >= SPAN
    assert not machine.alive
    assert machine.said("Accepted") == machine.said("Ready") == USED_UP
    assert not machine.only.secrets


def test_a_suspension_or_a_new_key_does_not_reset_the_time(tmp_path: Path) -> None:
    machine = brief(Machine(tmp_path, policy=SHORT))
    machine.begin()
    machine.change(desiredState="Suspended")
    machine.settle()
    machine.now += SPAN / 2
    machine.site = machine_site(images=[])
    machine.settle()
    assert machine.said("Accepted") == ("False", "ImageNotAllowed")
    machine.site = machine_site()
    machine.change(desiredState="Running", certificate=None)
    machine.one_pass()
    machine.one_pass()
    machine.sign()
    machine.settle()
    assert machine.alive
    machine.now += SPAN / 2
    machine.settle()
    assert not machine.alive
    assert machine.said("Ready") == USED_UP


def test_a_higher_limit_lets_the_client_continue(tmp_path: Path) -> None:
    machine = brief(Machine(tmp_path, policy=SHORT))
    machine.begin()
    passes_by(machine)
    assert not machine.alive
    machine.site = machine_site(maxSeconds=86_400)
    machine.change(certificate=None)
    machine.begin()
    assert machine.alive


def test_a_finished_client_stays_finished(tmp_path: Path) -> None:
    machine = brief(Machine(tmp_path, policy=SHORT))
    machine.begin()
    machine.report(FINAL)
    machine.change(desiredState="Finished")
    machine.settle()
    machine.now += 2 * SPAN
    machine.one_pass()
    assert machine.said("Accepted") == ("True", "PolicyAllows")
    assert machine.said("Finished") == ("True", "ModelKept")


def test_time_in_the_queue_does_not_count_before_the_first_start(tmp_path: Path) -> None:
    queue = brief(Queue(tmp_path, policy=SHORT))
    queue.begin()
    (job,) = queue.active
    queue.now += 2 * SPAN
    queue.one_pass()
    assert queue.said("Ready") == ("False", "Queued")
    started = queue.now
    queue.become(job.id, "RUNNING", started=started)
    queue.settle()
    assert queue.only.begun == started
    passes_by(queue)
    assert not queue.active
    assert queue.said("Ready") == USED_UP


@pytest.mark.parametrize("state", ["RUNNING", "COMPLETED"])
def test_a_start_that_no_agent_saw_counts(tmp_path: Path, state: str) -> None:
    queue = brief(Queue(tmp_path, policy=SHORT))
    queue.begin()
    (job,) = queue.active
    started = queue.now
    queue.now += 2 * SPAN
    queue.become(job.id, state, started=started)
    for _ in range(10):
        plan = queue.one_pass()
        assert not [action for action in plan.actions if isinstance(action, SubmitJob)]
        assert not queue.active
        queue.now += 100.0
    assert queue.only.begun == started
    assert queue.said("Ready") == USED_UP


def test_after_a_start_that_no_agent_saw_only_the_rest_is_left(tmp_path: Path) -> None:
    queue = brief(Queue(tmp_path, policy=SHORT))
    queue.begin()
    (job,) = queue.active
    queue.now += 1000.0
    queue.become(job.id, "PREEMPTED", started=queue.now - 1000.0)
    (submitted,) = (action for action in queue.one_pass().actions if isinstance(action, SubmitJob))
    assert submitted.options.time_seconds == 39_000


def test_a_slurm_job_gets_only_the_time_that_is_left(tmp_path: Path) -> None:
    """The job then ends in time even if the agent never comes back."""
    queue = brief(Queue(tmp_path, policy=SHORT))
    queue.begin()
    times = []
    for spent in (0.0, 1000.0, 38_990.0):
        (job,) = queue.active
        queue.become(job.id, "RUNNING", started=queue.now)
        queue.one_pass()
        queue.now += spent
        queue.become(job.id, "PREEMPTED", started=queue.now - spent)
        times += [a.options.time_seconds for a in queue.one_pass().actions if isinstance(a, SubmitJob)]
        queue.one_pass()
    assert times == [40_000, 39_000, 60]
    queue.become(queue.active[0].id, "RUNNING", started=queue.now)
    digest = queue.only.start.digest if queue.only.start else ""
    queue.one_pass()
    assert queue.only.start is not None
    assert queue.only.start.digest == digest, "what is left is no reason to start it anew"


def test_a_pod_is_removed_when_its_time_is_up(tmp_path: Path) -> None:
    world = World(tmp_path, site_file(policy=SHORT), **BRIEF)
    world.one_pass()
    world.one_pass()
    world.sign()
    world.settle()
    assert world.replicas == 1
    world.now += SPAN - 60
    world.settle()
    assert world.replicas == 1
    world.now += 60
    world.settle()
    assert world.kinds() == ["PersistentVolumeClaim"]
    assert world.said("Ready") == USED_UP
