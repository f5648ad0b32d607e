"""The alerts, with the thresholds and durations that are shipped.

A count over a window stays high long after the trouble has ended. So each alert with such a window also asks whether
the trouble goes on, or keeps returning after pauses (see `_recurs`).
"""

from umbel.status.job_reasons import STATES
from umbel_monitoring.rule import Alert, Group

JOB = "{{ $labels.fl_namespace }}/{{ $labels.fl_job }}"
PER_JOB = "by (fl_namespace, fl_job)"
RUNBOOKS = "docs/runbooks/"  # the default prefix of the runbooks' addresses

CERTIFICATE_HOURS = 6
CHECKPOINT_ROUNDS = 2
HEARTBEAT_SECONDS = 120
CA_DAYS = 30
POOL_DAYS = 30
REJECTED_RATIO = 0.2
# The metrics are selected by name, because `or` drops a series that has the same labels as one of another metric.
CERTIFICATES_END = (
    "fl_(federatedjob_certificate_earliest|silo_certificate_earliest|server_certificate)_expiry_timestamp_seconds"
)
SAME_JOB = "on (fl_namespace, fl_job)"
# The second bound leaves time to fire for a condition that begins at the job's end and has a long `for`.
ENDED_LONG_AGO = (
    f"time() - max {PER_JOB} (fl_federatedjob_completion_timestamp_seconds) > <<endedSeconds>> > 2 * (<<forSeconds>>)"
)
ALARMING_WAITS = "|".join(row.name for row in STATES.values() if row.has_alert)
WAITS_FOR_QUEUE = 'fl_federatedjob_waiting{reason="WaitingForQueuedSilos"}'
REFUSED_TUNNELS = 'fl_entrance_requests_total{outcome!~"Opened|Unreachable"}'
OPENED_TUNNELS = 'fl_entrance_requests_total{outcome="Opened"}'
OPERATOR_UPTIME = (
    "time() - max(process_start_time_seconds and on (job, instance) fl_operator_watch_echo_timestamp_seconds)"
)
SERVER_KEEPS_FAILING = f"max {PER_JOB} (resets(fl_federatedjob_server_ready[63m])) >= 3"
OPERATOR_RESTARTS = (
    "max(changes(process_start_time_seconds[<<window>>])\n"
    "  and on (job, instance) last_over_time(fl_operator_watch_echo_timestamp_seconds[<<window>>]))"
)


def _recurs(is_active: str, *, exceeds: str, window: str = "1h") -> str:
    """Returns a query for a problem that has returned after a pause, while its count was still above the threshold.

    Such pauses must not end an alert's condition: each would restart its ``for``, and a long one would never pass.

    Args:
        is_active: A query that is 1 during the problem and 0 in a pause. It is sampled once a minute.
        exceeds: A query that has a value only while the count is above the alert's threshold.
        window: How long a return is remembered. It has to be longer than the time between two returns.
    """
    is_paused = f"({is_active}) == bool 0\n  and ({exceeds})"
    return f"max_over_time(resets(({is_paused})[2m:1m])[{window}:1m]) > 0"


def _round_of_last_rejection(window: str) -> str:
    """Returns a query for the round of the last rejected update. Two rounds later, a whole round has had none."""
    return (
        f"last_over_time((max {PER_JOB} (fl_job_round)\n"
        f"  and sum {PER_JOB} (increase(fl_client_updates_rejected_total[2m])) > 0)[{window}:1m])"
    )


def _rejected_share(window: str) -> str:
    """Returns a query for the share of rejected updates. It has no value if no update was counted in the window."""
    rejected = f"sum {PER_JOB} (increase(fl_client_updates_rejected_total[{window}]))"
    accepted = f'sum {PER_JOB} (increase(fl_client_updates_total{{outcome=~"full|partial"}}[{window}]))'
    return f"{rejected}\n  / ({rejected}\n  + {accepted}) >= 0"


def _streak_lasts(metric: str, duration: str) -> str:
    """Returns a query for the running jobs whose count of bad rounds in a row has been above 0 for so long. With rounds
    of hours, the count alone reaches its threshold only when the job has failed, or days later."""
    return (
        f"min_over_time((max {PER_JOB} ({metric}))[{duration}:1m]) > 0\n"
        f"  and max {PER_JOB} ({metric} offset {duration}) > 0\n"
        f'  and max {PER_JOB} (fl_federatedjob_status_phase{{phase="Progressing"}}) == 1'
    )


REJECTIONS_RECUR = _recurs(
    f"max {PER_JOB} (fl_job_round) < bool 2 + {_round_of_last_rejection('1h')}",
    exceeds=f"{_rejected_share('<<window>>')} > <<ratio>>",
    window="2h",
)
SERVER_LOSSES_RECUR = _recurs(
    f"max {PER_JOB} (resets(fl_federatedjob_server_ready[20m])) > bool 0", exceeds=SERVER_KEEPS_FAILING, window="2h"
)
RECONCILE_ERRORS_RECUR = _recurs(
    "sum by (kind, reason) (increase(fl_reconcile_errors_total[2m])) > bool 0",
    exceeds="sum by (kind, reason) (increase(fl_reconcile_errors_total[<<window>>])) > <<errors>>",
)
REFUSALS_RECUR = _recurs(
    f"sum(increase({REFUSED_TUNNELS}[3m])) > bool 0",
    exceeds=f"sum(increase({REFUSED_TUNNELS}[<<window>>])) > <<refusals>>",
)
RESTARTS_RECUR = _recurs(f"{OPERATOR_UPTIME} <= bool 180", exceeds=f"{OPERATOR_RESTARTS} >= <<restarts>>")

ROUNDS = Group(
    "umbel-rounds",
    [
        Alert(
            name="UmbelRoundPastDeadline",
            key="roundPastDeadline",
            expr=f"""\
time() - max {PER_JOB} (fl_round_deadline_timestamp_seconds > 0)
  > <<graceSeconds>>""",
            hold="1m",
            severity="critical",
            summary=f"A round of {JOB} is past its deadline",
            description=(
                f"The open round of {JOB} should have closed {{{{ $value | humanizeDuration }}}} ago. Rounds always "
                "close at their deadline, so the server is probably stuck."
            ),
            parameters={
                "graceSeconds": (60, "Time allowed after the deadline for the aggregation and the checkpoint.")
            },
        ),
        Alert(
            name="UmbelRoundsAbandoned",
            key="roundsAbandoned",
            expr=f"""\
(
  max {PER_JOB} (fl_federatedjob_rounds_abandoned_in_a_row) >= <<rounds>>
  or max {PER_JOB} (fl_federatedjob_rounds_abandoned_in_a_row) > 0
  and {_streak_lasts("fl_federatedjob_rounds_abandoned_in_a_row", "30m")}
  unless max {PER_JOB} (max_over_time({WAITS_FOR_QUEUE}[30m])) == 1
)
unless {SAME_JOB}
  {ENDED_LONG_AGO}""",
            hold="0m",
            severity="critical",
            summary=f"Rounds of {JOB} are being abandoned",
            description=f"The model of {JOB} is not being updated. Attempts abandoned in a row: {{{{ $value }}}}.",
            parameters={
                "rounds": (
                    3,
                    "Abandoned attempts in a row. One is enough if no round is committed in the next 30 minutes.",
                ),
                "endedSeconds": (3600, "How long the alert keeps firing after the job has ended."),
            },
        ),
        Alert(
            name="UmbelUpdatesRejected",
            key="updatesRejected",
            expr=f"""\
(
  {_rejected_share("<<window>>")}
  or (
  {_rejected_share("6h")}
  or {_rejected_share("2d")}
  ) and max {PER_JOB} (fl_job_round_timeout_seconds) > 3600
)
  > <<ratio>>
and sum {PER_JOB} (fl_client_updates_rejected_total) > 0
unless (
  max {PER_JOB} (fl_job_round) >= 2 + {_round_of_last_rejection("2d")}
  unless {REJECTIONS_RECUR}
)""",
            hold="5m",
            severity="warning",
            summary=f"{JOB} is rejecting many updates",
            description=(
                f"{{{{ $value | humanizePercentage }}}} of the recent updates of {JOB} were rejected. "
                "fl_client_updates_rejected_total has the reasons."
            ),
            parameters={
                "ratio": (REJECTED_RATIO, "The share of rejected updates among all that arrived."),
                "window": ("1h", "The time window for counting updates. It grows with long rounds, up to two days."),
            },
        ),
        Alert(
            name="UmbelWaitingForSilos",
            key="waitingForSilos",
            expr=f"""\
max by (fl_namespace, fl_job, reason) (
  fl_federatedjob_waiting{{reason=~"{ALARMING_WAITS}"}}
) == 1""",
            hold="15m",
            severity="warning",
            summary=f"{JOB} cannot start a round",
            description=f"{JOB} has been waiting for its silos for a long time: {{{{ $labels.reason }}}}.",
        ),
        Alert(
            name="UmbelSiloFailing",
            key="siloFailing",
            expr=f"""\
max by (fl_namespace, fl_job, reason) (fl_federatedjob_silos_failing) > 0
unless {SAME_JOB}
  {ENDED_LONG_AGO}""",
            hold="5m",
            severity="warning",
            summary=f"Silos of {JOB} keep failing",
            description=(
                f"{{{{ $value }}}} of the silos of {JOB} keep failing: {{{{ $labels.reason }}}}. Its model may lack "
                "their data."
            ),
            parameters={"endedSeconds": (3600, "How long the alert keeps firing after the job has ended.")},
        ),
        Alert(
            name="UmbelSilosMissing",
            key="silosMissing",
            expr="max by (fl_namespace, fl_job, phase) (fl_job_rounds_missing_silos_in_a_row)\n  >= <<rounds>>",
            hold="0m",
            severity="warning",
            summary=f"Silos of {JOB} are missing rounds",
            description=(
                f"In {{{{ $value }}}} rounds of {JOB} in a row, a silo did not {{{{ $labels.phase }}}} in time. It is "
                "too slow, or absent."
            ),
            parameters={"rounds": (2, "Rounds in a row that lack a silo's update, or its evaluation.")},
        ),
        Alert(
            name="UmbelRoundsLackSilos",
            key="roundsLackSilos",
            expr=f"""\
max {PER_JOB} (fl_federatedjob_rounds_lack_silos) == 1
unless {SAME_JOB}
  {ENDED_LONG_AGO}""",
            hold="5m",
            severity="warning",
            summary=f"A silo has missed rounds of {JOB}",
            description=f"The model of {JOB} lacks some of a silo's updates. `umbel status` counts those rounds.",
            parameters={"endedSeconds": (3600, "How long the alert keeps firing after the job has ended.")},
        ),
        # Rounds that wait for silos leave the checkpoint old too, so the server must have failed to write, or hang.
        Alert(
            name="UmbelCheckpointOld",
            key="checkpointOld",
            expr=f"""\
(
  time() - max {PER_JOB} (fl_checkpoint_last_success_timestamp_seconds)
  > <<rounds>> * max {PER_JOB} (fl_job_round_timeout_seconds)
)
and {SAME_JOB}
  max {PER_JOB} (fl_job_status_phase{{phase=~"Training|Closing|Evaluating|Releasing"}}) == 1
and {SAME_JOB} (
  sum {PER_JOB} (increase(fl_checkpoint_failures_total[1d])) > 0
  or time() - max {PER_JOB} (fl_round_deadline_timestamp_seconds > 0)
  > max {PER_JOB} (fl_job_round_timeout_seconds)
)
unless {SAME_JOB}
  max {PER_JOB} ({WAITS_FOR_QUEUE}) == 1""",
            hold="1m",
            severity="critical",
            summary=f"The checkpoint of {JOB} is stale",
            description=(
                f"The last checkpoint of {JOB} is {{{{ $value | humanizeDuration }}}} old, longer than <<rounds>> "
                "rounds may take. A server that restarts now falls back to it."
            ),
            parameters={"rounds": (CHECKPOINT_ROUNDS, "The allowed age, in rounds of the longest possible duration.")},
        ),
        Alert(
            name="UmbelJobFailed",
            key="jobFailed",
            expr=f"""\
max by (fl_namespace, fl_job, reason) (fl_federatedjob_failed) == 1
unless {SAME_JOB}
  time() - max {PER_JOB} (fl_federatedjob_completion_timestamp_seconds) > <<endedSeconds>> + <<forSeconds>>""",
            hold="0m",
            severity="critical",
            summary=f"{JOB} has failed",
            description=f"{JOB} has ended as Failed: {{{{ $labels.reason }}}}.",
            parameters={"endedSeconds": (3600, "How long the alert keeps firing after the job has failed.")},
        ),
        # A server that is killed in each round is ready again before the alert's time has passed. Its losses have to
        # lie on both sides of 21 minutes ago, which those of one short disturbance do only briefly. Three losses in an
        # hour can be 20 minutes apart, so with shorter windows the alert would stop between them.
        Alert(
            name="UmbelServerNotReady",
            key="serverNotReady",
            expr=f"""\
(
  max {PER_JOB} (fl_federatedjob_server_ready) == 0
  or {SERVER_KEEPS_FAILING}
  and (
  max {PER_JOB} (resets(fl_federatedjob_server_ready[21m])) > 0
  and max {PER_JOB} (resets(fl_federatedjob_server_ready[42m] offset 21m)) > 0
  or {SERVER_LOSSES_RECUR}
  )
  and max {PER_JOB} (changes(fl_federatedjob_round[1h])) == 0
)
and {SAME_JOB}
  max {PER_JOB} (fl_federatedjob_status_phase{{phase="Progressing"}}) == 1""",
            hold="10m",
            severity="critical",
            summary=f"The server of {JOB} cannot be reached",
            description=(
                f"The operator cannot reach the server of {JOB}, or repeatedly loses the connection within one round."
            ),
        ),
    ],
)

PRIVACY = Group(
    "umbel-privacy",
    [
        Alert(
            name="UmbelUpdatesHeldWhileIdle",
            key="updatesHeldWhileIdle",
            expr=f"""\
max {PER_JOB} (fl_server_update_buffer_bytes)
  > <<bytes>>
and {SAME_JOB}
  max {PER_JOB} (fl_job_status_phase{{phase=~"Gathering|Suspended|Complete|Failed"}}) == 1""",
            hold="5m",
            severity="critical",
            summary=f"The idle server of {JOB} holds updates",
            description=(
                f"{{{{ $value | humanize1024 }}}}B of individual updates are in the memory of {JOB}'s server while no "
                "round is open. They should have been overwritten when the round closed."
            ),
            parameters={"bytes": (0, "Bytes of updates that an idle server may hold.")},
        ),
        Alert(
            name="UmbelMetricsWithheld",
            key="metricsWithheld",
            expr=f"""\
(
  max {PER_JOB} (fl_federatedjob_rounds_withheld_in_a_row) >= <<rounds>>
  or max {PER_JOB} (fl_federatedjob_rounds_withheld_in_a_row) > 1
  and {_streak_lasts("fl_federatedjob_rounds_withheld_in_a_row", "6h")}
)
unless {SAME_JOB}
  {ENDED_LONG_AGO}""",
            hold="0m",
            severity="warning",
            summary=f"Metrics of {JOB} are withheld",
            description=(
                f"Each of the last {{{{ $value }}}} rounds of {JOB} withheld a metric. fl_metrics_withheld_total has "
                "the reasons."
            ),
            parameters={
                "rounds": (
                    10,
                    "Rounds in a row with a withheld metric; at most 20. Two are enough after six hours.",
                ),
                "endedSeconds": (3600, "How long the alert keeps firing after the job has ended."),
            },
        ),
    ],
)

CERTIFICATES = Group(
    "umbel-certificates",
    [
        Alert(
            name="UmbelCertificateExpires",
            key="certificateExpires",
            expr=f"""\
min {PER_JOB} ({{__name__=~"{CERTIFICATES_END}"}}) - time()
  < <<hours>> * 3600""",
            hold="5m",
            severity="critical",
            summary=f"A certificate of {JOB} expires soon",
            description=(
                f"A certificate of {JOB} expires in {{{{ $value | humanizeDuration }}}}. It should have been renewed "
                "after two thirds of its lifetime."
            ),
            parameters={
                "hours": (
                    CERTIFICATE_HOURS,
                    (
                        "Hours before expiry to alert. Keep it below a third of a certificate's lifetime, "
                        "when it is renewed."
                    ),
                )
            },
        ),
        Alert(
            name="UmbelPoolCertificateExpires",
            key="poolCertificateExpires",
            expr=f"min {PER_JOB} (fl_pool_certificate_expiry_timestamp_seconds) - time()\n  < <<days>> * 86400",
            hold="5m",
            severity="warning",
            summary=f"The pool certificate of {JOB} expires soon",
            description=f"Devices of {JOB} use a certificate that expires in {{{{ $value | humanizeDuration }}}}.",
            parameters={"days": (POOL_DAYS, "Days before expiry to alert. Leave enough time to update every device.")},
        ),
        Alert(
            name="UmbelAuthorityLost",
            key="authorityLost",
            expr="max(fl_authority_lost) == 1",
            hold="2m",
            severity="critical",
            summary="The hub has lost its CA",
            description="The operator cannot read the CA in the Secret umbel-ca. No operator can start without it.",
        ),
        Alert(
            name="UmbelAuthorityExpires",
            key="authorityExpires",
            expr="min(fl_authority_expiry_timestamp_seconds > 0) - time()\n  < <<days>> * 86400",
            hold="1h",
            severity="warning",
            summary="The hub's CA expires soon",
            description="The CA that signs for all silos and servers expires in {{ $value | humanizeDuration }}.",
            parameters={
                "days": (
                    CA_DAYS,
                    "Days before expiry to alert. Leave enough time to rotate the CA in every silo.",
                )
            },
        ),
    ],
)

HUB = Group(
    "umbel-hub",
    [
        Alert(
            name="UmbelBackupMissing",
            key="backupMissing",
            expr="""\
max(fl_backup_timestamp_seconds) == 0
and sum(fl_silos{state!="Invited", fl_job=""}) > 0""",
            hold="1h",
            severity="warning",
            summary="The hub has no scheduled backup",
            description="If the hub's cluster is lost, so is its CA, and every silo has to be invited again.",
        ),
        # The `for` is longer than the default schedule's hour, so the next backup may catch up with a new key.
        Alert(
            name="UmbelBackupOutdated",
            key="backupOutdated",
            expr="""\
time() - max(fl_backup_timestamp_seconds > 0) > <<hours>> * 3600
or max(fl_backup_keys_outdated) == 1""",
            hold="75m",
            severity="warning",
            summary="The hub's newest backup is outdated",
            description="The newest backup is over <<hours>> hours old, or older than the key of a silo or the CA.",
            parameters={"hours": (24, "The allowed age. It has to be at least the interval of backup.schedule.")},
        ),
        Alert(
            name="UmbelReconcileErrors",
            key="reconcileErrors",
            expr=f"""\
sum by (kind, reason) (increase(fl_reconcile_errors_total[<<window>>])
  and on (job, instance) last_over_time(fl_operator_watch_echo_timestamp_seconds[<<window>>]))
  > <<errors>>
and (
  sum by (kind, reason) (increase(fl_reconcile_errors_total[3m])) > 0
  or {RECONCILE_ERRORS_RECUR}
)""",
            hold="5m",
            severity="warning",
            summary="The operator cannot reconcile {{ $labels.kind }}s",
            description="{{ $value | humanize }} reconciles failed in <<window>>: {{ $labels.reason }}.",
            parameters={
                "errors": (5, "Number of errors that are tolerated; each failed reconcile is retried."),
                "window": ("15m", "The time window for counting errors."),
            },
        ),
        Alert(
            name="UmbelSiloUnknown",
            key="siloUnknown",
            expr='max(fl_silos{state="Unknown", fl_job=""})\n  > <<silos>>',
            hold="5m",
            severity="warning",
            summary="Silos are Unknown",
            description=(
                "The agents of {{ $value }} silos are not sending heartbeats. For their names, run `kubectl get silos`."
            ),
            parameters={"silos": (0, "Number of silos that may be Unknown.")},
        ),
        # Clients ask again and again while their server starts. A target that stays unreachable fires other alerts.
        Alert(
            name="UmbelEntranceRefuses",
            key="entranceRefuses",
            expr=f"""\
sum(increase({REFUSED_TUNNELS}[<<window>>]))
  > <<refusals>>
  > sum(increase({OPENED_TUNNELS}[<<window>>]))
and (
  sum(increase({REFUSED_TUNNELS}[4m])) > 0
  or {REFUSALS_RECUR}
)""",
            hold="15m",
            severity="warning",
            summary="The entrance is rejecting most requests",
            description="{{ $value | humanize }} tunnel requests were rejected in <<window>>.",
            parameters={
                "refusals": (20, "Number of refusals that are tolerated even if no tunnel is opened."),
                "window": ("10m", "The time window for counting requests."),
            },
        ),
        Alert(
            name="UmbelOperatorDeaf",
            key="operatorDeaf",
            expr="time() - max(fl_operator_watch_echo_timestamp_seconds)\n  > <<seconds>>",
            hold="2m",
            severity="critical",
            summary="The operator is not receiving watch events",
            description="The operator last saw its own heartbeat on a watch {{ $value | humanizeDuration }} ago.",
            parameters={
                "seconds": (HEARTBEAT_SECONDS, "Time since the operator last saw its own heartbeat on a watch.")
            },
        ),
        Alert(
            name="UmbelWatchesRefused",
            key="watchesRefused",
            expr="max(fl_operator_watches_refused) > 0",
            hold="5m",
            severity="critical",
            summary="The API server is rejecting the operator's watches",
            description="A permission or a CustomResourceDefinition is missing, so the operator misses changes.",
        ),
        # Each short life of such an operator would reset the alerts for a deaf and for an absent one.
        Alert(
            name="UmbelOperatorRestarts",
            key="operatorRestarts",
            expr=f"""\
{OPERATOR_RESTARTS}
  >= <<restarts>>
unless (
  {OPERATOR_UPTIME} > 240
  unless {RESTARTS_RECUR}
)""",
            hold="0m",
            severity="critical",
            summary="The operator keeps restarting",
            description="An operator has restarted {{ $value }} times in <<window>>.",
            parameters={
                "restarts": (3, "Number of restarts of one pod that triggers the alert."),
                "window": ("45m", "The time window for counting restarts."),
            },
        ),
        Alert(
            name="UmbelOperatorAbsent",
            key="operatorAbsent",
            expr="absent(fl_operator_watch_echo_timestamp_seconds)",
            hold="10m",
            severity="critical",
            summary="The operator is down or not being scraped",
            description=(
                "Prometheus has no metrics from an operator. Without an operator, jobs cannot start, change or finish."
            ),
        ),
    ],
)

GROUPS = (ROUNDS, PRIVACY, CERTIFICATES, HUB)

# The label `instance` tells the agents of several silos apart.
ALLOWED_SECONDS = (
    '{{ with printf "fl_agent_late_task_allowed_seconds{instance=%q,task=%q}" $labels.instance $labels.task | query }}'
    "{{ . | first | value | humanizeDuration }}{{ end }}"
)

SILO = Group(
    "umbel-silo",
    [
        Alert(
            name="UmbelClientLate",
            key="clientLate",
            expr="fl_agent_late_task_needed_seconds\nand fl_agent_deadlines_missed_in_a_row >= <<rounds>>",
            hold="0m",
            severity="warning",
            summary="A client in this silo is missing its deadlines",
            description=(
                "A client's {{ $labels.task }} is late in consecutive rounds, so its results are discarded. It "
                f"last needed at least {{{{ $value | humanizeDuration }}}}, and its job allows {ALLOWED_SECONDS}."
            ),
            parameters={"rounds": (2, "Deadlines that a client has missed in a row.")},
        ),
        Alert(
            name="UmbelApprovalPending",
            key="approvalPending",
            expr="fl_agent_approvals_pending > 0",
            hold="5m",
            severity="warning",
            summary="A job is waiting for this silo's approval",
            description="Pending requests: {{ $value }}. `umbel agent pending` lists them.",
        ),
    ],
)

SILO_GROUPS = (SILO,)  # of the silo's chart, for the silo's own Prometheus
