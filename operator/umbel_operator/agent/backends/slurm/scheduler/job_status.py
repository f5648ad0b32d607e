"""Explains the state and the reason of a Slurm job, to the agent and to people. Pure."""

import re
from dataclasses import dataclass
from enum import Enum

from umbel.common.contracts import exit_codes
from umbel.status import reasons
from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob

REVOKED = "REVOKED"  # the state in a cluster whose job runs in another cluster of the federation
EARLY_SECONDS = 60.0  # the scheduler's notice of the time limit may come this much too early


class JobPhase(Enum):
    """The phase of a batch job, into which the scheduler's many states are grouped."""

    QUEUED = "queued"
    RUNNING = "running"
    ENDING = "ending"  # told to end, or being cleaned up; its processes may still run
    ENDED = "ended"
    UNKNOWN = "unknown"


# Every state of Slurm 22.05, and those that later versions have added.
PHASES = {
    "PENDING": JobPhase.QUEUED,
    "CONFIGURING": JobPhase.QUEUED,
    "POWER_UP_NODE": JobPhase.QUEUED,
    "REQUEUED": JobPhase.QUEUED,
    "REQUEUE_FED": JobPhase.QUEUED,
    "REQUEUE_HOLD": JobPhase.QUEUED,
    "RESV_DEL_HOLD": JobPhase.QUEUED,
    "SPECIAL_EXIT": JobPhase.QUEUED,
    "RUNNING": JobPhase.RUNNING,
    "RESIZING": JobPhase.RUNNING,
    "SUSPENDED": JobPhase.RUNNING,
    "STOPPED": JobPhase.RUNNING,
    "COMPLETING": JobPhase.ENDING,
    "SIGNALING": JobPhase.ENDING,
    "STAGE_OUT": JobPhase.ENDING,
    "BOOT_FAIL": JobPhase.ENDED,
    "CANCELLED": JobPhase.ENDED,
    "COMPLETED": JobPhase.ENDED,
    "DEADLINE": JobPhase.ENDED,
    "FAILED": JobPhase.ENDED,
    "LAUNCH_FAILED": JobPhase.ENDED,
    "NODE_FAIL": JobPhase.ENDED,
    "OUT_OF_MEMORY": JobPhase.ENDED,
    "PREEMPTED": JobPhase.ENDED,
    "RECONFIG_FAIL": JobPhase.ENDED,
    REVOKED: JobPhase.RUNNING,
    "TIMEOUT": JobPhase.ENDED,
}


@dataclass(frozen=True, slots=True)
class JobStatus:
    """The state of a batch job, in terms that may be reported to the hub.

    Attributes:
        reason: A constant for use in conditions.
        message: Contains nothing that a user has written.
        hopeless: Whether the job is queued and can never start as it is.
    """

    phase: JobPhase
    reason: str
    message: str
    hopeless: bool = False


def job_status(job: BatchJob) -> JobStatus:
    """Explains a job that the scheduler knows."""
    phase = PHASES.get(job.state, JobPhase.UNKNOWN)
    if phase is JobPhase.QUEUED:
        return _queued(job)
    if phase is JobPhase.ENDED:
        return _ended(job)
    return _present(job, phase)


def unasked_status(job: BatchJob, notice: float) -> JobStatus:
    """Explains the status of a job that the agent has not told to end.

    A client that needs a restart, for example because its ranks have not found each other, exits with the same code as
    a client that was told to stop.

    Args:
        notice: Seconds from TERM to the time limit.
    """
    status = job_status(job)
    if status.reason != reasons.STOPPED or _was_over(job, notice):
        return status
    words = "the client exited early (exit code 75), although neither the agent nor the time limit stopped it"
    return JobStatus(JobPhase.ENDED, reasons.STOPPED_EARLY, f"{words}; see its log")


def lost() -> JobStatus:
    """Explains a job that has disappeared from the queue and from the accounting."""
    return JobStatus(
        JobPhase.ENDED, reasons.JOB_FORGOTTEN, "the scheduler no longer lists the job, so the job has ended"
    )


# ---- queued

# Patterns of squeue's reasons, each with the agent's reason, an explanation, and whether the job is hopeless.
WAITING: tuple[tuple[str, str, str, bool], ...] = (
    (r"Priority|Resources|None|", reasons.QUEUED, "the job is waiting for its turn in the queue", False),
    (r"BeginTime|Cleaning|Prolog", reasons.QUEUED, "the job was requeued and will restart soon", False),
    (
        r"PartitionTimeLimit|.*MaxWall.*|TimeLimit",
        reasons.TIME_LIMIT_TOO_LONG,
        "the job requests more time than its partition or account allows; lower slurm.timeLimitSeconds",
        True,
    ),
    (
        r"PartitionConfig|BadConstraints|ReservationInvalid|NodeListInvalid",
        reasons.IMPOSSIBLE_REQUEST,
        "the partition can never satisfy the job's request (nodes, CPUs, memory, features or time)",
        True,
    ),
    (
        r"(Assoc|QOS)(Max|Min).*Per(Job|Node)(Limit)?|(QOS|Assoc)?Min(Cpu|Memory|GRES).*",
        reasons.OVER_LIMIT,
        "the job requests more resources than its account or quality of service allows per job",
        True,
    ),
    (
        r"AccountNotAllowed|QOSNotAllowed|InvalidAccount|InvalidQOS|.*(Account|QOS)Invalid|AccountingPolicy",
        reasons.NOT_ALLOWED,
        "the account or the quality of service may not use the partition; check both in the site file",
        True,
    ),
    (r"DependencyNeverSatisfied", reasons.IMPOSSIBLE_REQUEST, "the job depends on another job that has failed", True),
    (
        r"Dependency|Licenses|BurstBuffer.*|FedJobLock|.*Throttle.*",
        reasons.QUEUED,
        "the job is waiting for a dependency, license or other resource",
        False,
    ),
    (
        r"NodeDown|ReqNodeNotAvail.*|Nodes_required_for_job_are_DOWN.*|.*(DRAINED|DOWN|drained|unavailable).*",
        reasons.NODES_UNAVAILABLE,
        "every node that could run the job is down, drained or reserved; the job will start when a node is available",
        False,
    ),
    (  # Slurm gives this reason for a job that is too large for the partition, and also while nodes are down
        r"PartitionNodeLimit",
        reasons.NODES_UNAVAILABLE,
        "the partition has fewer nodes up than the job requests; the job will start when they are back, unless it "
        "requests too many",
        False,
    ),
    (
        r"PartitionDown|PartitionInactive|SchedDefer|Reservation.*|Maintenance",
        reasons.PARTITION_DOWN,
        "the partition, or its reservation, is not starting jobs; the job will start when the site opens it",
        False,
    ),
    (
        r"JobHeld(User|Admin)|.*(requeued?_?\s?held|Hold|held).*",
        reasons.HELD,
        "the job is held; a site administrator can release it with `scontrol release`",
        False,
    ),
    (  # the limits with "RunMinutes" count only jobs that run now
        r"(Assoc|QOS)Grp(?!.*RunMinutes).*Minutes(Limit)?",
        reasons.BUDGET_USED_UP,
        "the account or quality of service has used up its computing time; the job will start when the site grants "
        "more",
        False,
    ),
    (
        r"(Assoc|QOS).*",
        reasons.QUEUED,
        "the job is waiting for other jobs of its account or quality of service to finish",
        False,
    ),
)


def _queued(job: BatchJob) -> JobStatus:
    if job.state in ("REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT"):
        return _waiting("JobHeldAdmin")
    if job.state in ("CONFIGURING", "POWER_UP_NODE"):
        return JobStatus(JobPhase.QUEUED, reasons.STARTING, "the job's nodes are being prepared")
    return _waiting(job.reason)


def _waiting(reason: str) -> JobStatus:
    for pattern, ours, words, hopeless in WAITING:
        if re.fullmatch(pattern, reason):
            return JobStatus(JobPhase.QUEUED, ours, words, hopeless=hopeless)
    return JobStatus(JobPhase.QUEUED, reasons.QUEUED, "the job is waiting in the queue")


# ---- running

PRESENT = {
    REVOKED: (
        reasons.AT_SIBLING,
        "another cluster of the site's federation runs the job, and does not report its state",
    ),
    "SUSPENDED": (reasons.JOB_SUSPENDED, "the scheduler has suspended the job, and will resume it later"),
    "STOPPED": (reasons.JOB_SUSPENDED, "the job was stopped by a signal, and keeps its nodes"),
    "SIGNALING": (reasons.ENDING, "the job is being stopped"),
    "COMPLETING": (reasons.ENDING, "the job is ending"),
    "STAGE_OUT": (reasons.ENDING, "the job has ended, and its files are being staged out"),
}


def _present(job: BatchJob, phase: JobPhase) -> JobStatus:
    if phase is JobPhase.UNKNOWN:
        return JobStatus(
            phase, reasons.UNKNOWN_STATE, "the scheduler reports a state that this version does not recognize"
        )
    return JobStatus(phase, *PRESENT.get(job.state, (reasons.RUNNING, "the job is running")))


# ---- ended

ENDS: dict[str, tuple[str, str]] = {
    "PREEMPTED": (reasons.PREEMPTED, "the job was preempted by a higher-priority job"),
    "NODE_FAIL": (reasons.NODE_FAILED, "a node of the job failed"),
    "BOOT_FAIL": (reasons.NODE_FAILED, "a node of the job did not start"),
    "LAUNCH_FAILED": (reasons.LAUNCH_FAILED, "the scheduler could not launch the job on its nodes"),
    "RECONFIG_FAIL": (reasons.LAUNCH_FAILED, "the job's nodes could not be prepared"),
    "TIMEOUT": (reasons.TIME_LIMIT, "the job reached its time limit"),
    "DEADLINE": (reasons.DEADLINE_PASSED, "the job could not finish before its deadline"),
    "OUT_OF_MEMORY": (
        reasons.OUT_OF_MEMORY,
        "the job used more memory than it requested; raise the memory in spec.silos[].resources",
    ),
}


def _ended(job: BatchJob) -> JobStatus:
    if job.state in ENDS:
        return JobStatus(JobPhase.ENDED, *ENDS[job.state])
    if job.state == "CANCELLED":
        return JobStatus(JobPhase.ENDED, reasons.CANCELLED, "the job was cancelled at the site")
    if job.state == "COMPLETED":
        return JobStatus(JobPhase.ENDED, reasons.COMPLETED, "the job exited on its own")
    return _failed(job)


def _failed(job: BatchJob) -> JobStatus:
    if job.exit_code == exit_codes.STOPPED and job.preempted:
        return JobStatus(JobPhase.ENDED, *ENDS["PREEMPTED"])
    if job.exit_code == exit_codes.STOPPED:
        return JobStatus(JobPhase.ENDED, reasons.STOPPED, "the client was told to stop, and sent what it had")
    if job.reason == "BadConstraints" or (job.reason and _waiting(job.reason).hopeless):
        return JobStatus(JobPhase.ENDED, reasons.IMPOSSIBLE_REQUEST, _waiting(job.reason).message)
    if job.exit_code == exit_codes.MISCONFIGURED:
        return JobStatus(JobPhase.ENDED, reasons.REFUSED, "the client exited because it cannot take part; see its log")
    if job.signal:
        return JobStatus(JobPhase.ENDED, reasons.KILLED, f"the job was killed by signal {job.signal}")
    if job.exit_code:
        hint = (
            "; see its log, which also shows whether it ran out of memory" if job.exit_code == 1 else ""
        )  # srun's code for that
        return JobStatus(JobPhase.ENDED, reasons.FAILED, f"the client ended with exit code {job.exit_code}{hint}")
    return JobStatus(JobPhase.ENDED, reasons.LAUNCH_FAILED, "the scheduler failed to run the job")


def _was_over(job: BatchJob, notice: float) -> bool:
    """Whether the job ended only after it was given notice of its time limit."""
    if job.started is None or job.ended is None or job.limit is None:
        return False
    return job.ended >= job.started + job.limit - notice - EARLY_SECONDS
