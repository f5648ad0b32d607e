"""The alerts, with the thresholds and durations that are shipped."""

from __future__ import annotations

from umbel_monitoring.rule import Alert, Group

JOB = "{{ $labels.fl_namespace }}/{{ $labels.fl_job }}"
PER_JOB = "by (fl_namespace, fl_job)"
RUNBOOKS = "docs/runbooks/"  # the default prefix of the runbooks' addresses

CERTIFICATE_HOURS = 6
CHECKPOINT_ROUNDS = 2
HEARTBEAT_SECONDS = 120
CA_DAYS = 30
REJECTED_RATIO = 0.2
# The metrics are selected by name, because `or` drops a series that has the same labels as one of another metric.
CERTIFICATES_END = (
    "fl_(federatedjob_certificate_earliest|silo_certificate_earliest|server_certificate)_expiry_timestamp_seconds"
)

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
                f"The open round of {JOB} should have closed {{{{ $value | humanizeDuration }}}} ago. "
                "Rounds always close at their deadline, so its server must be hanging."
            ),
            parameters={
                "graceSeconds": (60, "Time allowed after the deadline for the aggregation and the checkpoint.")
            },
        ),
        Alert(
            name="UmbelRoundsAbandoned",
            key="roundsAbandoned",
            expr=f"""\
max {PER_JOB} (fl_federatedjob_rounds_abandoned_in_a_row)
  >= <<rounds>>
unless {PER_JOB.replace("by", "on")}
  time() - max {PER_JOB} (fl_federatedjob_completion_timestamp_seconds) > <<endedSeconds>>""",
            hold="0m",
            severity="critical",
            summary=f"{JOB} abandons its rounds",
            description=f"{{{{ $value }}}} rounds of {JOB} in a row were abandoned; the model is not being updated.",
            parameters={
                "rounds": (
                    3,
                    "Abandoned rounds in a row. A job with rounds.maxConsecutiveAbandoned: 3 fails at the third.",
                ),
                "endedSeconds": (3600, "How long the alert keeps firing after the job has ended."),
            },
        ),
        Alert(
            name="UmbelUpdatesRejected",
            key="updatesRejected",
            expr=f"""\
sum {PER_JOB} (increase(fl_client_updates_rejected_total[<<window>>]))
/
(
  sum {PER_JOB} (increase(fl_client_updates_rejected_total[<<window>>]))
  + sum {PER_JOB} (increase(fl_client_updates_total{{outcome=~"full|partial"}}[<<window>>]))
)
  > <<ratio>>""",
            hold="5m",
            severity="warning",
            summary=f"{JOB} refuses many updates",
            description=(
                f"{{{{ $value | humanizePercentage }}}} of the updates that reached {JOB} in the last <<window>> were "
                "refused. fl_client_updates_rejected_total has the reasons."
            ),
            parameters={
                "ratio": (REJECTED_RATIO, "The share of rejected updates among all that arrived."),
                "window": ("1h", "The time over which they are counted; longer than a round."),
            },
        ),
        Alert(
            name="UmbelWaitingForSilos",
            key="waitingForSilos",
            expr="""\
max by (fl_namespace, fl_job, reason) (
  fl_federatedjob_waiting{reason=~"WaitingForSilos|WaitingForEndpoint|TooFewSilos"}
) == 1""",
            hold="15m",
            severity="warning",
            summary=f"No round of {JOB} can open",
            description=f"{JOB} has been waiting for its silos for a long time: {{{{ $labels.reason }}}}.",
        ),
        Alert(
            name="UmbelSiloFailing",
            key="siloFailing",
            expr=f"""\
max by (fl_namespace, fl_job, reason) (fl_federatedjob_silos_failing) > 0
unless {PER_JOB.replace("by", "on")}
  time() - max {PER_JOB} (fl_federatedjob_completion_timestamp_seconds) > <<endedSeconds>>""",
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
            name="UmbelCheckpointOld",
            key="checkpointOld",
            expr=f"""\
(
  time() - max {PER_JOB} (fl_checkpoint_last_success_timestamp_seconds)
  > <<rounds>> * max {PER_JOB} (fl_job_round_timeout_seconds)
)
and {PER_JOB.replace("by", "on")}
  max {PER_JOB} (fl_job_status_phase{{phase=~"Training|Closing|Evaluating|Releasing"}}) == 1
unless (
  max {PER_JOB} (fl_round_deadline_timestamp_seconds) > time()
  unless max {PER_JOB} (fl_federatedjob_rounds_abandoned_in_a_row) >= <<rounds>>
)""",
            hold="1m",
            severity="critical",
            summary=f"The checkpoint of {JOB} is old",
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
unless {PER_JOB.replace("by", "on")}
  time() - max {PER_JOB} (fl_federatedjob_completion_timestamp_seconds) > <<endedSeconds>>""",
            hold="0m",
            severity="critical",
            summary=f"{JOB} has failed",
            description=f"{JOB} has ended as Failed: {{{{ $labels.reason }}}}.",
            parameters={"endedSeconds": (3600, "How long the alert keeps firing after the job has failed.")},
        ),
        Alert(
            name="UmbelServerNotReady",
            key="serverNotReady",
            expr=f"""\
max {PER_JOB} (fl_federatedjob_server_ready) == 0
and {PER_JOB.replace("by", "on")}
  max {PER_JOB} (fl_federatedjob_status_phase{{phase="Progressing"}}) == 1""",
            hold="10m",
            severity="critical",
            summary=f"The server of {JOB} cannot be reached",
            description=f"The operator cannot reach the server of {JOB}; the job makes no progress.",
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
and {PER_JOB.replace("by", "on")}
  max {PER_JOB} (fl_job_status_phase{{phase=~"Gathering|Suspended|Complete|Failed"}}) == 1""",
            hold="5m",
            severity="critical",
            summary=f"The idle server of {JOB} holds updates",
            description=(
                f"{{{{ $value | humanize1024 }}}}B of single updates are in the memory of {JOB}'s server while no "
                "round is open. They should have been overwritten when the round closed."
            ),
            parameters={"bytes": (0, "Bytes of updates that an idle server may hold.")},
        ),
        Alert(
            name="UmbelMetricsWithheld",
            key="metricsWithheld",
            expr=f"""\
max {PER_JOB} (fl_federatedjob_rounds_withheld_in_a_row)
  >= <<rounds>>
unless {PER_JOB.replace("by", "on")}
  time() - max {PER_JOB} (fl_federatedjob_completion_timestamp_seconds) > <<endedSeconds>>""",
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
                    "Rounds in a row with a withheld metric; at most 20, which is as many as a job's status keeps.",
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
            summary=f"A certificate of {JOB} ends soon",
            description=(
                f"The first certificate of {JOB} ends in {{{{ $value | humanizeDuration }}}}. It should have been "
                "renewed at two thirds of its life."
            ),
            parameters={
                "hours": (
                    CERTIFICATE_HOURS,
                    (
                        "Remaining validity at which it fires. Keep it below a third of a certificate's lifetime, "
                        "when it is renewed."
                    ),
                )
            },
        ),
        Alert(
            name="UmbelAuthorityExpires",
            key="authorityExpires",
            expr="min(fl_authority_expiry_timestamp_seconds) - time()\n  < <<days>> * 86400",
            hold="1h",
            severity="warning",
            summary="The hub's CA expires soon",
            description="The CA that signs for all silos and servers expires in {{ $value | humanizeDuration }}.",
            parameters={
                "days": (
                    CA_DAYS,
                    "Remaining validity at which it fires. It should be enough to rotate the CA in every silo.",
                )
            },
        ),
    ],
)

HUB = Group(
    "umbel-hub",
    [
        Alert(
            name="UmbelReconcileErrors",
            key="reconcileErrors",
            expr="""\
sum by (kind, reason) (increase(fl_reconcile_errors_total[<<window>>])
  and on (job, instance) last_over_time(fl_operator_watch_echo_timestamp_seconds[<<window>>]))
  > <<errors>>""",
            hold="5m",
            severity="warning",
            summary="The operator cannot reconcile {{ $labels.kind }}s",
            description="{{ $value | humanize }} reconciles failed in <<window>>: {{ $labels.reason }}.",
            parameters={
                "errors": (5, "Number of errors that are tolerated; each failed reconcile is retried."),
                "window": ("15m", "In which."),
            },
        ),
        Alert(
            name="UmbelSiloUnknown",
            key="siloUnknown",
            expr='max(fl_silos{state="Unknown", fl_job=""})\n  > <<silos>>',
            hold="5m",
            severity="warning",
            summary="Silos are Unknown",
            description="The agents of {{ $value }} silos do not report. `kubectl get silos` names them.",
            parameters={"silos": (0, "Number of silos that may be Unknown.")},
        ),
        Alert(
            name="UmbelEntranceRefuses",
            key="entranceRefuses",
            expr="""\
sum(increase(fl_entrance_requests_total{outcome!="Opened"}[<<window>>]))
  > <<refusals>>
  > sum(increase(fl_entrance_requests_total{outcome="Opened"}[<<window>>]))""",
            hold="15m",
            severity="warning",
            summary="The entrance refuses most requests",
            description="{{ $value | humanize }} requests for a tunnel were refused in <<window>>.",
            parameters={
                "refusals": (20, "Number of refusals that are tolerated even if no tunnel is opened."),
                "window": ("10m", "The time over which requests are counted."),
            },
        ),
        Alert(
            name="UmbelOperatorDeaf",
            key="operatorDeaf",
            expr="time() - max(fl_operator_watch_echo_timestamp_seconds)\n  > <<seconds>>",
            hold="2m",
            severity="critical",
            summary="The operator does not hear the hub's API",
            description="The operator last saw its own heartbeat on a watch {{ $value | humanizeDuration }} ago.",
            parameters={
                "seconds": (HEARTBEAT_SECONDS, "Time since the operator last saw its own heartbeat on a watch.")
            },
        ),
        Alert(
            name="UmbelOperatorAbsent",
            key="operatorAbsent",
            expr="absent(fl_operator_watch_echo_timestamp_seconds)",
            hold="10m",
            severity="critical",
            summary="Nothing is heard of the operator",
            description="No metrics of an operator are scraped: jobs neither start, nor change, nor end.",
        ),
    ],
)

GROUPS = (ROUNDS, PRIVACY, CERTIFICATES, HUB)
