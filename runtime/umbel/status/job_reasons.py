"""The reasons of a job's own conditions and Events. Those of a silo are in `umbel.status.reasons`.

To add a reason for which a job waits, ends or has no server, add its row, report its constant, and run `make generate`.
The manual, the metrics, the dashboards and `umbel status` follow from the row, whose fields `umbel.status.job_rows`
explains. A reason without a row is shown as it is. Reasons are stored in statuses, so never rename one.
"""

from collections.abc import Callable
from typing import Final

from umbel.common.contracts import failure_codes, job_states
from umbel.status import reasons as silo_reasons
from umbel.status.job_rows import CORRECT, EndRow, ServerRow, StateRow

STATES: Final[dict[str, StateRow]] = {}
SERVER_STATES: Final[dict[str, ServerRow]] = {}
ENDINGS: Final[dict[str, EndRow]] = {}


def look_up_state(state: str) -> StateRow:
    return STATES.get(state) or StateRow(state)


def look_up_unready(reason: str) -> ServerRow:
    """Returns the row of a reason for which ServerReady or SilosReady is false."""
    is_fault = not look_up_state(reason).is_in_line  # Progressing then has the same reason, and names the silos
    return SERVER_STATES.get(reason) or ServerRow(reason, concerns_author=is_fault, concerns_hub=is_fault)


def look_up_failure(reason: str) -> EndRow:
    return ENDINGS.get(reason) or EndRow(reason, is_worth_continuing=reason in failure_codes.CODES)


def _adding_to[**Fields, Row: (StateRow, ServerRow, EndRow)](
    table: dict[str, Row], make_row: Callable[Fields, Row]
) -> Callable[Fields, str]:
    """Returns a function that adds a row with the given fields to the table, and returns the reason's name."""

    def define(*args: Fields.args, **kwargs: Fields.kwargs) -> str:
        row = make_row(*args, **kwargs)
        table[row.name] = row
        return row.name

    return define


define_state = _adding_to(STATES, StateRow)
define_server = _adding_to(SERVER_STATES, ServerRow)
define_end = _adding_to(ENDINGS, EndRow)

_WAIT_IN_TIME = "wait; the time counts toward spec.activeDeadlineSeconds, which you can raise"

# The condition types of a FederatedJob.
PROGRESSING: Final = "Progressing"
COMPLETE: Final = job_states.COMPLETE
FAILED: Final = job_states.FAILED
STALLED: Final = "Stalled"  # repeats Failed, a refused write or a rejected edit, for Helm and Flux
ADMITTED: Final = "Admitted"
SERVER_READY: Final = "ServerReady"
SILOS_READY: Final = "SilosReady"
SILOS_FAILING: Final = "SilosFailing"
TRAINING_WARNING: Final = "TrainingWarning"
SILOS_MISSING: Final = "SilosMissing"
FINAL_MODEL_MISSED: Final = "FinalModelMissed"
SUSPENDED: Final = "Suspended"
OUTPUT_WRITTEN: Final = "OutputWritten"
SPEC_ACCEPTED: Final = "SpecAccepted"
RECONCILED: Final = "Reconciled"

# Reasons of Progressing.
PENDING: Final = define_state(
    "Pending",
    "Only in `umbel status`: the operator has not seen the job yet.",
    "if this persists, ask the hub's administrator whether the operator is running",
    is_start=True,
    is_held=True,
)
STARTING: Final = define_state(
    "Starting",
    "The server is not answering yet (see [`ServerReady`](#serverready)), or the silos are starting their clients.",
    waits_for="Server to start",
    is_start=True,
)
SERVER_NOT_ANSWERING: Final = define_state(
    "ServerNotAnswering",
    "The server runs, but has not answered the operator for 20 s. It may still be training. See "
    "[`ServerReady`](#serverready).",
)
WAITING_FOR_APPROVAL: Final = define_state(
    "WaitingForApproval",
    "The job [waits](../train/waiting.md) for the silos that the message names.",
    "ask the administrators of these silos to run `umbel agent approve`",
    waits_for="Approval from silos",
    is_normal_wait=True,
    is_in_line=True,
    is_held=True,
    concerns_hub=True,
)
WAITING_FOR_TURN: Final = define_state(
    "WaitingForTurn",
    "The job [waits](../train/waiting.md) for the silos that the message names.",
    waits_for="Earlier jobs to finish",
    is_normal_wait=True,
    is_in_line=True,
    is_held=True,
    concerns_hub=True,
)
WAITING_FOR_SILOS: Final = define_state(
    "WaitingForSilos",
    "Too few silos are connected, they have too few examples, or too many have denied or refused the job. Or "
    "the job [waits for a silo](../train/slow-silos.md#absent-silos) that is disconnected or not eligible, "
    "which the message names. See [`SilosReady`](#silosready) and `kubectl get fc -A`. A client counts as "
    "ready as soon as it runs, so also check that it [can reach the server](direct.md#a-jobs-server).",
    "ask the administrators of the silos that are not connected",
    waits_for="Silos to connect",
    has_alert=True,
    is_start=True,
    concerns_hub=True,
)
WAITING_FOR_QUEUED_SILOS: Final = define_state(
    "WaitingForQueuedSilos",
    "A round or an evaluation needs a silo whose client is [in its site's "
    "queue](../silo/hpc.md#rounds-while-a-site-is-queued). This is not a fault, but the time counts toward "
    "`activeDeadlineSeconds`. `status.round` has no `deadline` or `expectedEnd` meanwhile.",
    _WAIT_IN_TIME,
    waits_for="Queued silos",
    is_normal_wait=True,
    is_in_round=True,
)
WAITING_FOR_RESTING_DEVICES: Final = define_state(
    "WaitingForRestingDevices",
    "A pool lacks its quorum until [resting devices](pools.md#what-the-job-shows) return. This is not a "
    "fault, but the time counts toward `activeDeadlineSeconds`.",
    _WAIT_IN_TIME,
    waits_for="Resting devices",
    is_normal_wait=True,
)
WAITING_FOR_ENDPOINT: Final = define_state(
    "WaitingForEndpoint",
    "The server has no address yet, or the Gateway has rejected its route. See [How silos reach the "
    "server](direct.md#a-jobs-server).",
    "if this persists, check spec.server.expose with the hub's administrator",
    waits_for="Server address",
    has_alert=True,
    is_start=True,
    is_held=True,
    concerns_hub=True,
)
TOO_FEW_SILOS: Final = define_state(
    "TooFewSilos",
    "`siloSelector` matches too few Silos that offer the dataset. Label more Silos, or start their agents.",
    "compare spec.siloSelector with `umbel silo list`, or ask the hub's administrator for silos",
    waits_for="Silos matching the selector",
    has_alert=True,
    concerns_hub=True,
)
WAITING_FOR_EARLIER_JOB: Final = define_state(
    "WaitingForEarlierJob",
    "The job named in [`continueFrom`](../train/change-a-job.md#continue-a-job) has not ended. Or it does not "
    "exist, and its volume is missing or still in use by its server. The message says which.",
    "let the job of spec.continueFrom end, or correct that name in a new job",
    waits_for="Job of continueFrom to end",
    concerns_hub=True,
)
WRITE_REFUSED: Final = define_state(
    "WriteRefused",
    "The API server refuses one of the job's objects, or the FederatedClients of so many silos that the rest "
    "have no quorum. The message gives the server's reason, such as a policy, a quota or a missing "
    "permission. After the fix, the job goes on within a minute, or within 5 minutes for FederatedClients.",
    "send this message to the hub's administrator; the job resumes automatically after the fix",
)
VERSION_MISMATCH: Final = define_state(
    "VersionMismatch",
    "The operator or the job's image is too old for the job. A new job needs an image of 0.12, and an "
    "existing job one of a [supported release](../upgrading.md#how-releases-mix). The job waits, and the "
    "message says what to upgrade.",
    "ask the hub's administrator to upgrade the hub, or remove the unsupported field",
    waits_for="Upgrade of the image or operator",
)
TRAINING: Final = define_state(
    "Training",
    "The job has had its quorum. If a silo is [absent](../train/slow-silos.md#absent-silos), the message says "
    "so, and whether the next round is held back.",
    is_in_round=True,
)
define_state(SUSPENDED, "The job is in that state.", "set spec.suspend to false to resume")
define_state(COMPLETE, "The job is in that state.", "umbel model get {job}, or umbel model report {job}")
define_state(FAILED, "The job is in that state.", CORRECT)
WAITS: Final = tuple(row.name for row in STATES.values() if row.is_in_line)

# Reasons of Complete.
ALL_ROUNDS_COMMITTED: Final = define_end(
    "AllRoundsCommitted", "The job has run all its `rounds.total` rounds.", can_fail=False
)
STOP_CONDITION_MET: Final = define_end("StopConditionMet", "The condition in `rounds.stopWhen` is met.", can_fail=False)
PROGRAM_COMPLETE: Final = define_end(
    "ProgramComplete",
    "The analysis or [program](../analyze/programs.md) has returned its result. Some of its steps may have failed.",
    can_fail=False,
)
SERVER_EXITED: Final = define_end(
    "ServerExited",
    "The job is Complete, but the server exited before it could report that, so the status may lack the last "
    "rounds. `umbel model get` works as usual. Check that the operator can reach servers.",
    can_fail=False,
)

# Reasons of Complete, or of Failed if no round was committed.
SCRIPTS_ENDED: Final = define_end(
    "ScriptsEnded",
    "The silos' [scripts](../train/scripts.md#how-the-job-ends) have ended. If that happens before the first "
    "round is committed, the job is Failed instead.",
)
SOME_SCRIPTS_ENDED: Final = define_end(
    "SomeScriptsEnded",
    "The scripts have not all ended in the same round. A silo missed rounds, or a script stopped early based "
    "on its local metrics instead of the pooled values that `report` returns. If too few scripts end with the "
    "same best model, the job fails with `BestModelsDiffer` instead, and keeps its last model.",
)
BUDGET_SPENT: Final = define_end(
    "BudgetSpent",
    "Retried rounds have used up the [privacy budget](../privacy/differential-privacy.md#the-budget). If that "
    "happens before the first round is committed, the job is Failed instead.",
)

# Reasons of Failed, besides the failure codes.
INVALID_SPEC: Final = define_end(
    "InvalidSpec",
    "The spec, or one of the objects that the operator creates for the server, is invalid.",
    "correct the job, delete it and apply it again",
    may_precede_server=True,
    is_misconfiguration=True,
    is_from_operator=True,
)
NAME_TAKEN: Final = define_end(
    "NameTaken",
    "Another object already has a name that the job needs: `digits-server`, `digits-admin` or "
    "`digits-server-tls`. That object was not changed. Give the job another name.",
    "delete the job, and apply it under another name",
    may_precede_server=True,
    is_from_operator=True,
)
IMAGE_LACKS_UMBEL: Final = define_end(
    "ImageLacksUmbel",
    "The image has no command `umbel`. [Build it](../train/images.md) on Umbel's client image.",
    "build the image with `umbel build`, delete the job and apply it again",
    may_precede_server=True,
    is_misconfiguration=True,
    is_from_operator=True,
)
SERVER_MISCONFIGURED: Final = define_end(
    "ServerMisconfigured",
    "The server exited three times with code 2. The message is the last line of its log. If it reports "
    "[corrupt checkpoints](../troubleshooting.md#a-checkpoint-is-corrupt), do not delete the job.",
    is_worth_continuing=True,
    is_misconfiguration=True,
    is_from_operator=True,
)
DEADLINE_EXCEEDED: Final = define_end(
    "DeadlineExceeded",
    "The job was active for longer than `activeDeadlineSeconds`. Raise the deadline, or lower `rounds.total`. "
    "If the message says that the server hangs, see [this runbook](../runbooks/UmbelRoundPastDeadline.md).",
    is_worth_continuing=True,
    may_precede_server=True,
)
TOO_FEW_EXAMPLES: Final = define_end(
    "TooFewExamples", "A test silo has fewer held-out examples than `privacy.minExamples`."
)
PREFLIGHT_FAILED: Final = define_end(
    "PreflightFailed",
    "The job's code failed in a silo [before round 1](../train/running.md#check-every-silo-before-round-1). "
    "See [which silo, and why](../troubleshooting.md#a-silo-fails).",
)
COLUMNS_DIFFER: Final = define_end(
    "ColumnsDiffer",
    "The silos order their columns differently. [Declare the features](preparation.md#features-and-classes), "
    "and start a new job.",
)
NOTHING_EVALUATED: Final = define_end(
    "NothingEvaluated",
    "The job only evaluates, or has `evaluation.initial`, and that evaluation has no result. The message says "
    "what to check. `umbel run --resume` tries again.",
)
TOO_MANY_ABANDONED: Final = define_end(
    "TooManyAbandoned",
    "`maxConsecutiveAbandoned` rounds in a row [were abandoned](../troubleshooting.md#a-round-was-abandoned), "
    "for a reason such as `QuorumLost` or `FailedAfterLoop`.",
)
DIVERGED: Final = define_end(
    "Diverged",
    "The new model contained NaN or infinity, or the loss was infinite or far too high in ten evaluations in "
    "a row. It is far too high if it is above the first loss, and either exceeds the best one by more than "
    "ten times that loss or has reached its `max`. Lower the learning rates, or clip the gradients. A model "
    "with NaN or infinity is not kept.",
)
STRATEGY_FAILED: Final = define_end("StrategyFailed", "Your custom strategy raised an exception.")
PREPARATION_FAILED: Final = define_end(
    "PreparationFailed", "[`spec.prepare`](preparation.md#prepare-together) has failed, so nothing was trained."
)
SILO_REFUSED: Final = define_end(
    "SiloRefused", "A silo refused to answer a request of the analysis or program. The silo's log has the details."
)
PROGRAM_FAILED: Final = define_end(
    "ProgramFailed",
    "The program raised an exception, crashed three times, or computed for longer than `rounds.timeoutSeconds`.",
)
CANCELLED: Final = define_end(
    "Cancelled",
    "Someone with the operator's identity has called `POST /cancel` on [the server's admin port](server.md).",
)

# Reasons of ServerReady.
REACHABLE: Final = define_server(
    "Reachable", "The server answers the operator.", concerns_author=False, concerns_hub=False
)
define_server(
    VERSION_MISMATCH,
    "The job's image is too old for the job. Rebuild it, and apply a new job. The message says whether that "
    "can continue this one.",
    "build the image again, and apply a new job",
    concerns_hub=False,  # `umbel hub status` has its own check of versions
)
define_server(
    PENDING,
    "The pod is starting. If this lasts, `kubectl describe pod digits-server-0` shows why, for example a "
    "volume that cannot be mounted. The job continues once you repair the storage.",
    concerns_author=False,
    concerns_hub=False,
)
define_server(
    STARTING,
    "The server's process is starting. If this lasts, the job's `initial` function or its strategy hangs, or "
    "the network rejects the operator's connections to port 9443.",
    concerns_author=False,
    concerns_hub=False,
)
define_server(
    SERVER_NOT_ANSWERING,
    "The server has started, but it is overloaded, or the operator cannot reach the Service `digits-admin`. "
    "The operator must run where it can reach the cluster's Services, and NetworkPolicies must allow port "
    "9443.",
    "umbel logs {job} shows whether it trains; tell the hub's administrator",
)
MALFORMED_STATUS: Final = define_server(
    "MalformedStatus",
    "The operator cannot read the phase, rounds or model in the server's answer, and the message names the "
    "key. Any other invalid value is left out, with a `TrainingWarning` of this reason. Build the image on "
    "the hub's version of Umbel, and apply a new job.",
    "build the image on the hub's version of Umbel, and apply a new job",
)
define_server(
    "ImagePullBackOff",
    "The image cannot be pulled. Check its name and the [pull secrets](../train/images.md#a-private-registry).",
    "push the image or create its pull secret; for another image, apply a new job",
)
WRONG_ARCHITECTURE: Final = define_server(
    "WrongArchitecture",
    "The image is not built for the CPU of the server's node. [Build it](../train/images.md#build-options) "
    "for that architecture and apply a new job, or select other nodes for servers.",
    "build the image with --build-option=--platform=linux/ARCH and apply a new job, or ask the hub's "
    "administrator to select other nodes for servers",
)
define_server(
    "Unschedulable",
    "No node fits the pod, or its volume is not bound. Free resources on a node, or provide a volume of the "
    "class `server.checkpoint.storageClassName`. You can also lower `server.resources`. To change the class, "
    "apply a new job.",
)
VOLUME_IN_USE: Final = define_server(
    "VolumeInUse",
    "Another pod uses a volume that the server needs, and the two cannot [share "
    "it](objects.md#pods-that-share-a-volume). The server starts when that pod has ended.",
    _WAIT_IN_TIME,
    concerns_hub=False,
)
for _eviction in silo_reasons.REASONS.values():
    if _eviction.is_eviction and _eviction.is_wait:
        define_server(
            _eviction.name,
            "The cluster has evicted the pod. The job keeps its turn, and resumes from its last round in a new pod. "
            "Wait.",
            _WAIT_IN_TIME,
        )
    elif _eviction.is_eviction:
        define_server(
            _eviction.name,
            "The pod was evicted for its own use. Raise `memory` or `ephemeral-storage` in `server.resources`.",
            "raise that resource in spec.server.resources of this job",
        )
NODE_LOST: Final = define_server(
    "NodeLost",
    "The server's node does not answer. Wait, or [taint the node](../hub/failures.md#a-jobs-server).",
    "wait, or send this message to the hub's administrator",
)
define_server(
    "PodRefused",
    "The API server rejects the pod, and the message says why. Check quotas, LimitRanges, Pod Security and "
    "admission webhooks. This reason appears within a minute, and the pod is retried automatically.",
    "lower spec.server.resources if a quota or a limit rejects them; otherwise ask the hub's administrator",
)
SCALED_DOWN: Final = define_server(
    "ScaledDown",
    "A user or a downscaler has scaled the server's StatefulSet to zero. The operator scales it up again "
    "within 5 minutes. Exclude it from downscaling, and use `spec.suspend` to stop a job.",
    "ask the hub's administrator to exclude the job's StatefulSet from downscaling",
)
define_server(
    "OOMKilled",
    "The server exceeded its memory limit. Raise `server.resources.limits.memory`, and the job resumes from "
    "its last round.",
    "raise spec.server.resources.limits.memory of this job",
)
define_server(
    "VolumeNotUsable",
    "The server's volume is full, unavailable, or still in use by an earlier server. Enlarge or repair the "
    "volume. The server restarts automatically.",
    "umbel logs {job} may say which; ask the hub's administrator to enlarge or repair the volume",
)
define_server(
    "CrashLoopBackOff",
    "The server keeps exiting. Run `umbel logs digits`.",
    "umbel logs {job} shows why the server exits",
)
for _name in ("CreateContainerConfigError", "CreateContainerError", "RunContainerError"):
    define_server(
        _name,
        "`kubectl describe pod digits-server-0` shows why. Often the Secret of `model.credentialsSecret` is missing.",
    )
define_server(SUSPENDED, "The server is scaled to zero.", concerns_author=False, concerns_hub=False)
ENDED: Final = define_server("Ended", "The server is scaled to zero.", concerns_author=False, concerns_hub=False)

# Reasons of the other conditions and of Events, which have neither advice nor a metric.
JOB_ENDED: Final = "JobEnded"  # the edit came after the job's end
DEADLINE_NOT_APPROVED: Final = "DeadlineNotApproved"  # some silos allow only the earlier activeDeadlineSeconds
ALL_READY: Final = "AllReady"
SOME_NOT_READY: Final = "SomeNotReady"
RECOVERED: Final = "Recovered"  # the reason of a warning that no longer holds
VOLUME_DELETED: Final = "VolumeDeleted"
PROGRESS_LOST: Final = "ProgressLost"
CONTINUING: Final = "Continuing"
APPLY_FAILED: Final = "ApplyFailed"
