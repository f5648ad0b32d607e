"""What each reason in a silo's row means to the job's author, and who can do something about it.

A reason is one fixed word from the hub or from the silo's agent. An agent of a later release may report one that is not
here, so no reader relies on finding it. `docs/reference/conditions.md` explains each to administrators.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from umbel.common.contracts.failure_report import DATA, POLICY

ASK_FOR_LOG: Final = "ask the silo's administrator for the client's log"
ASK_FOR_AGENT_LOG: Final = "ask the silo's administrator to check the agent's log"
ASK_HUB: Final = "ask the hub's administrator"
ASK_SILO: Final = "ask the silo's administrator"
CHANGE_OR_ASK: Final = "change the job, or ask the silo's administrator to allow it"
FEWER_RESOURCES: Final = "request less in spec.silos[].resources, or ask the silo's administrator"
LIFT_DENIAL: Final = f"{ASK_SILO} to lift the denial"  # the command for that depends on whether the job has ended
SUBMIT_CHANGES: Final = f"{ASK_SILO} what to change; the job's author then runs `umbel submit FOLDER --replace`"
WAIT: Final = "wait"

TAKING_SNAPSHOT: Final = "TakingSnapshot"
GPU_NOT_VISIBLE: Final = "GpuNotVisible"  # the only reason that is shown for a client that trains
CRASH_LOOP: Final = "CrashLoopBackOff"
IN_QUEUE: Final = ("Queued", "QueueFull")
ALLOCATION_ENDED: Final = ("Preempted", "NodeFailed", "TimeLimit", "Stopped", "Ending")


class Cause(NamedTuple):
    """Why a silo's client does not run.

    Attributes:
        text: The explanation, with a ``{}`` placeholder for the silo names.
        failure: The less specific ``Failure`` reason that accompanies this cause.
        afterwards: The remedy once the job has ended, if ``remedy`` is to wait.
    """

    text: str
    remedy: str
    failure: str = ""
    afterwards: str = ""


def _refusal(what: str, remedy: str = CHANGE_OR_ASK) -> Cause:
    return Cause(f"the site file of {{}} {what}", remedy, POLICY)


# These pass by themselves.
WAITS: Final = {
    **dict.fromkeys(
        ("NoReport", "WaitingForCertificate", "WaitingForServer", "Pending", "Submitting", "Starting"),
        Cause("the client in {} is starting", WAIT),
    ),
    "Paused": Cause("the client in {} is paused until the job has work for it", WAIT),
    TAKING_SNAPSHOT: Cause("the database query of {} is running", WAIT),
    **dict.fromkeys(IN_QUEUE, Cause("the client in {} is waiting in the site's queue", WAIT)),
    **dict.fromkeys(
        ALLOCATION_ENDED,
        Cause("the allocation in {} has ended, and the client is being requeued", WAIT),
    ),
}

# The job cannot use the silo, and that is known before any client runs.
MISTAKES: Final = {
    "NoSuchSilo": Cause(
        "the hub has no silo named {}", "the job's author must correct spec.silos (see `umbel silo list`)"
    ),
    "UnknownDataset": Cause(
        "the job names a dataset that does not exist in {}",
        "the job's author must correct spec.silos[].dataset (see `umbel silo list`)",
    ),
    "VersionMismatch": Cause(
        "the agent of {} is too old for the hub, or newer than it", "an administrator must upgrade the older of the two"
    ),
    "DeniedEarlier": Cause("an earlier version of the job was denied in {}, and that still applies", LIFT_DENIAL),
    "ChangesRequested": Cause("changes to the job were requested in {}", SUBMIT_CHANGES),
}

AT_THE_HUB: Final = {
    "NotAdmitted": Cause("the hub does not let this namespace use {}", ASK_HUB, POLICY),
    "SiloSuspended": Cause("the hub has suspended {}", ASK_HUB),
    "NotCreated": Cause("the hub cannot write its request to {}", f"{ASK_HUB}; see the SilosReady condition"),
    "CertificateRefused": Cause("the hub cannot sign a certificate for {}", f"{ASK_HUB}; see the SilosReady condition"),
    "CertificateNotUsable": Cause("the hub's certificate is not usable in {}", f"{ASK_HUB} to check clocks and the CA"),
    "NeverSeen": Cause("the agent of {} has never reported to the hub", f"{ASK_SILO} to join and start it"),
    "AgentSilent": Cause("the agent of {} is not reporting to the hub", f"{ASK_SILO} to run `umbel agent check`"),
}

REFUSALS: Final = {
    "ApprovalOutdated": Cause("the approval in {} does not match the job", f"{ASK_SILO} to approve it again"),
    "ImageNotAllowed": _refusal("does not allow spec.app.image"),
    "ImageNotPinned": _refusal("allows only an image with a digest", "pin spec.app.image, as `umbel build` does"),
    "ClientNotAllowed": _refusal("does not allow the job's client, or its script with these arguments"),
    "NamespaceNotAllowed": _refusal("does not allow jobs from this namespace"),
    "JobNotAllowed": _refusal("does not allow a job with this name"),
    "ServerNotAllowed": _refusal("does not allow the server's address (spec.server.expose)"),
    "DatasetNotAllowed": _refusal(
        "does not let this job use that dataset", f"{ASK_SILO} to add the job to the dataset's namespaces or jobs"
    ),
    "OverCeiling": _refusal("does not allow that many resources per client", FEWER_RESOURCES),
    "TooLong": _refusal("does not allow a job to run that long", "lower spec.activeDeadlineSeconds"),
    "TimeUsedUp": _refusal("does not allow the job any more time", "continue it as a new job, with spec.continueFrom"),
    "PrivacyTooWeak": _refusal("requires stronger spec.privacy, or stricter thresholds", f"{ASK_SILO} which"),
    "PeersNotPinned": _refusal("pins keys that do not match the job's silos"),
    "AnalysisNotAllowed": _refusal("does not offer a column of the analysis, or forbids a step", f"{ASK_SILO} which"),
    "ResultsBySiloNotAllowed": _refusal("does not allow spec.results.bySilo"),
    "ContinuingNotAllowed": _refusal("does not let this job continue the earlier job"),
    "OtherSilo": _refusal("is for a different silo", f"{ASK_SILO} to correct it"),
    "BudgetSpent": Cause(
        "the remaining privacy budget of {} is too small for the job", f"lower its ε, or {ASK_SILO}", POLICY
    ),
    "SingleTaskOnly": Cause(
        "a client in {} runs as a single pod", "request one node and at most 64 tasks there", POLICY
    ),
    "StateLost": Cause("the client's state in {} is lost", "start a new job", POLICY),
    **dict.fromkeys(
        ("InvalidTerms", "InvalidSpec"),
        Cause("the agent of {} does not understand the job", f"{ASK_SILO}, who may need to upgrade the agent", POLICY),
    ),
}

# No client has run, so none has a log.
IN_THE_SILO: Final = {
    "SnapshotFailed": Cause("{} could not take a snapshot of its database", ASK_FOR_AGENT_LOG, DATA),
    "DatabaseUnreachable": Cause(
        "the database of {} is not responding",
        f"its agent is retrying; if this persists, {ASK_SILO}",
        afterwards=ASK_FOR_AGENT_LOG,
    ),
    "SecretMissing": Cause("a Secret for the dataset is missing in {}", ASK_FOR_AGENT_LOG),
    "DataMissing": Cause("the dataset's folder is missing in {}", f"{ASK_SILO} to run `umbel agent check`", DATA),
    "ImagePullBackOff": Cause(
        "the image cannot be pulled in {}", f"check that spec.app.image is pushed, and {ASK_SILO} about its login"
    ),
    "StillPending": Cause(
        "the client in {} has not started for five minutes",
        f"it may be waiting for a large download or a volume; {ASK_SILO}",
        afterwards=ASK_SILO,
    ),
    "Unschedulable": Cause(
        "there are not enough free resources for the client in {}",
        f"wait, or {FEWER_RESOURCES}",
        afterwards=FEWER_RESOURCES,
    ),
    "VolumeNotBound": Cause(
        "the client in {} is waiting for a volume", f"if this persists, {ASK_SILO}", afterwards=ASK_SILO
    ),
    "PodNotAdmitted": Cause(
        "the cluster in {} does not admit the client's pod",
        f"{ASK_SILO} why; if it is a quota, request less in spec.silos[].resources",
    ),
    "QuotaUsedUp": Cause(
        "a quota of the cluster in {} is exhausted", f"{ASK_SILO} to raise it, or to remove old volumes"
    ),
    "CreateContainerConfigError": Cause("the client cannot be started or confined in {}", ASK_SILO),
    "SiloRefuses": Cause("the cluster in {} rejects an object that the client needs", ASK_FOR_AGENT_LOG),
    **dict.fromkeys(
        ("SiloUnreachable", "SiloForbids", "SchedulerUnreachable", "ContainerEngineUnusable", "OutletMissing"),
        Cause("the agent of {} cannot start clients now", ASK_FOR_AGENT_LOG),
    ),
    **dict.fromkeys(
        ("ApprovalsUnreadable", "AuditRecordUnusable", "LedgerUnreadable", "StateDirectoryUnusable"),
        Cause("the agent of {} cannot use its own records", ASK_FOR_AGENT_LOG),
    ),
}

ON_SLURM: Final = {
    **dict.fromkeys(
        ("PendingTimeout", "NodesUnavailable", "PartitionDown", "BudgetUsedUp", "Held", "JobSuspended"),
        Cause("Slurm is holding the client's job in {}", f"wait, or {ASK_SILO}", afterwards=ASK_SILO),
    ),
    **dict.fromkeys(("AtSibling", "UnknownState"), Cause("Slurm does not report the client's state in {}", ASK_SILO)),
    **dict.fromkeys(
        ("ImpossibleRequest", "OverLimit"),
        Cause("Slurm can never satisfy the client's resource request in {}", FEWER_RESOURCES),
    ),
    "TimeLimitTooShort": Cause(
        "a task does not fit into Slurm's time limit in {}",
        f"{ASK_SILO} to raise slurm.timeLimitSeconds, or make the rounds shorter",
    ),
    **dict.fromkeys(
        ("TimeLimitTooLong", "NotAllowed", "SubmissionRefused"),
        Cause("Slurm rejects the batch job in {}", ASK_FOR_AGENT_LOG),
    ),
    **dict.fromkeys(
        ("LaunchFailed", "DeadlinePassed", "Cancelled", "JobForgotten"),
        Cause(
            "Slurm has ended or lost the batch job in {}",
            f"its agent will submit a new batch job; if this persists, {ASK_SILO}",
            afterwards=ASK_SILO,
        ),
    ),
}

OF_THE_CLIENT: Final = {
    **dict.fromkeys(
        (CRASH_LOOP, "Failed", "Killed", "StoppedEarly", "Completed"),
        Cause("the client in {} has exited and is restarting", ASK_FOR_LOG),
    ),
    "Refused": Cause(
        "the client in {} cannot use its settings, disagrees with the server, or has no room for the model", ASK_FOR_LOG
    ),
}

TROUBLES: Final = {**MISTAKES, **AT_THE_HUB, **REFUSALS, **IN_THE_SILO, **ON_SLURM, **OF_THE_CLIENT}
