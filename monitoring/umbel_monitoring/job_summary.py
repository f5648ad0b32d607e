"""The first screen of a job's dashboard: how far it is, when it will end, whether it learns, and what it waits for.

The operator is asked first, because its metrics outlast the job's server. The server's metrics stand in where there is
no operator, as under `umbel run`.
"""

from collections.abc import Sequence

from umbel.status.job_reasons import STATES
from umbel_monitoring.dashboards import JOB_LABELS, Rows, by_job, counts, either, phase_or_wait, progress, with_label
from umbel_monitoring.panels import BAD, LINE, POINT, ROUND, SOON, Panel, Query, curve, number

HOUR = 3600
SAME_JOB = "on (fl_namespace, fl_job)"
ENDED = -1  # the value of "Time left" that is shown as a word
NOTHING = "n/a"
COMMITTED = either("fl_federatedjob_round", "fl_job_round")
TOTAL = either("fl_federatedjob_rounds_target", "fl_job_rounds_target")
PER_ROUND = by_job("fl_federatedjob_round_duration_seconds")
ANSWERS = "Silos to respond"  # applies only to a job without a total, such as an analysis

# What a job waits for: the metric, its labels, and the words for them. The first line that applies is shown.
WAITS = (
    ("fl_federatedjob_status_phase", 'phase="Complete"', "Nothing (job complete)"),
    ("fl_federatedjob_status_phase", 'phase="Failed"', "Nothing (job failed)"),
    ("fl_federatedjob_status_phase", 'phase="Suspended"', "Resume (job suspended)"),
    *(("fl_federatedjob_waiting", f'reason="{row.name}"', row.waits_for) for row in STATES.values() if row.waits_for),
    ("fl_round_waiting_for_queued_silos", "", "Queued silos"),
    ("fl_job_status_phase", 'phase="Gathering"', "Silos to connect"),
    ("fl_job_status_phase", 'phase="Training"', ANSWERS),
    ("fl_job_status_phase", 'phase="Training"', "Silos to train"),
    ("fl_job_status_phase", 'phase="Evaluating"', "Silos to evaluate"),
    ("fl_job_status_phase", 'phase=~"Closing|Releasing"', "Server to finish the round"),
    ("fl_federatedjob_status_phase", 'phase="Progressing"', "Server or current round"),
)


def rows() -> Rows:
    return [
        ("Status", [*_progress(), *_times()]),
        ("Model quality", _learning()),
        ("Current activity", _waiting()),
    ]


def _is_in(phases: str) -> str:
    selector = f'phase=~"{phases}"'
    return f"({by_job('fl_federatedjob_status_phase', where=selector)} == 1)"


def _progress() -> Sequence[Panel]:
    failure = with_label(by_job("fl_federatedjob_failed", "max", "reason") + " == 1", "phase", "Failed: $1", "reason")
    phase = either("fl_federatedjob_status_phase", "fl_job_status_phase", "phase", per_job=True)
    return [
        number(
            "Job",
            "The job's phase, and the reason if it has failed, has not been admitted, or waits for queued silos.",
            "none",
            Query(f"{failure} or {SAME_JOB} {phase_or_wait(phase)}", "{{phase}}"),
            text="name",
        ),
        number(
            "Round",
            "The last committed round, and spec.rounds.total. For an analysis, the number of queries so far.",
            "none",
            Query(COMMITTED, "committed"),
            Query(f"{TOTAL} > 0", "total"),
        ),
        number(
            "Progress",
            "Committed rounds as a share of spec.rounds.total. An analysis shows no progress until it is Complete.",
            "percentunit",
            Query(progress(COMMITTED, TOTAL)),
            width=3,
        ).no_value(NOTHING),
    ]


def _times() -> Sequence[Panel]:
    start, end = (by_job(f"fl_federatedjob_{name}_timestamp_seconds") for name in ("start", "completion"))
    running = f"{_is_in('Progressing')} unless {by_job('fl_federatedjob_waiting')} == 1"
    estimate = f"clamp_min(({TOTAL} > 0) - {COMMITTED}, 0) * {PER_ROUND} and ({running})"
    return [
        number(
            "Time left",
            "Estimated from the remaining rounds and the recent time per round. Unknown before the first round and "
            "while the job waits for silos. spec.stopWhen or the deadline may end the job sooner.",
            "s",
            Query(f"({estimate}) or {ENDED} * {_is_in('Complete|Failed')}"),
            words={ENDED: "Ended"},
        ).no_value("Unknown"),
        number(
            "Time per round",
            "The mean over the last 20 attempts, including abandoned attempts, but excluding time spent waiting for "
            "silos.",
            "s",
            Query(PER_ROUND),
            width=3,
        ).no_value(NOTHING),
        number(
            "Elapsed time",
            "The time from the job's start until its end, or until now.",
            "s",
            Query(f"{end} - {start} or time() - {start}"),
            width=3,
        ).no_value(NOTHING),
        number(
            "Time to job deadline",
            "The time until spec.activeDeadlineSeconds is reached. A job that has ended has no deadline.",
            "s",
            Query(f"{by_job('fl_federatedjob_deadline_timestamp_seconds')} - time()"),
            steps=[(None, BAD), (HOUR, "text")],
            width=3,
        ).no_value(NOTHING),
    ]


def _points(values: str) -> str:
    """Returns the query of a `curve`. ``values``: a query whose series have the labels of a point and of a line."""
    rounds = with_label(by_job("fl_federatedjob_curve_round", "max", POINT), LINE, ROUND)
    return f"max by ({POINT}, {LINE}) (({rounds} and on ({POINT}) {values}) or {values})"


def _learning() -> Sequence[Panel]:
    loss = with_label(by_job("fl_federatedjob_curve_loss", "max", POINT, "phase"), LINE, "$1", "phase")
    metrics = by_job("fl_federatedjob_curve_metric", "max", POINT, "phase", "metric")
    spread = "Long jobs are downsampled to at most 33 rounds."
    return [
        curve("Loss by round", f"Mean training and evaluation loss. {spread}", _points(loss)),
        curve(
            "Metrics by round",
            f"The released values of spec.metrics. A round that lacks a silo shows only its loss. {spread}",
            _points(f'label_join({metrics}, "{LINE}", " ", "phase", "metric")'),
        ),
        number(
            "Latest values",
            "The latest released loss and metrics. For a finished job, these are the final results.",
            "short",
            Query(either("fl_federatedjob_model_loss", "fl_model_loss", "phase"), "{{phase}} loss"),
            Query(either("fl_federatedjob_model_metric", "fl_model_metric", "phase", "metric"), "{{phase}} {{metric}}"),
            text="value_and_name",
            width=5,
            height=8,
        ).no_value("None released"),
        number(
            "Privacy budget",
            "The ε spent so far, and the budget in spec.privacy.differentialPrivacy. Empty without differential "
            "privacy.",
            "short",
            Query(either("fl_federatedjob_privacy_epsilon", "fl_privacy_epsilon"), "ε spent"),
            Query(either("fl_federatedjob_privacy_epsilon_budget", "fl_privacy_epsilon_budget"), "ε budget"),
            text="value_and_name",
            width=3,
            height=8,
        ).no_value("None"),
    ]


def _applies(metric: str, where: str, words: str) -> str:
    found = by_job(metric, where=where) + " == 1"
    return f"{found} unless {TOTAL} > 0" if words == ANSWERS else found


def _waiting() -> Sequence[Panel]:
    waits = (with_label(_applies(metric, where, words), "what", words) for metric, where, words in WAITS)
    by_cause, failing = (by_job(f"fl_federatedjob_silos_{name}", "max", "reason") for name in ("not_ready", "failing"))
    return [
        number(
            "Waiting for",
            "What has to happen next. `kubectl describe federatedjob` has the details.",
            "none",
            Query(f" or {SAME_JOB} ".join(waits), "{{what}}"),
            text="name",
            width=6,
        ),
        number(
            "Silos",
            "Silos with a running client, and the total. A finished job keeps its last values.",
            "none",
            Query(by_job("fl_federatedjob_silos", where='state="ready"'), "ready"),
            Query(f"sum({by_job('fl_federatedjob_silos', 'max', 'state')})", "total"),
            width=3,
        ).no_value(NOTHING),
        number(
            "Silos not ready",
            "Silos whose client should be running but is not, by reason. For their names, see the SilosReady "
            "condition in `kubectl describe federatedjob`.",
            "none",
            Query(counts(by_cause, JOB_LABELS), "{{reason}}"),
            steps=[(None, "text"), (1, SOON)],
            text="value_and_name",
        ).no_value(NOTHING),
        number(
            "Silos failing",
            "The silos that keep failing, by reason. For their names, see the SilosFailing condition.",
            "none",
            Query(counts(failing, JOB_LABELS), "{{reason}}"),
            steps=[(None, "text"), (1, BAD)],
            text="value_and_name",
            width=3,
        ).no_value(NOTHING),
        number(
            "Last round",
            "Silos invited to the last released round, by outcome.",
            "none",
            Query(either("fl_federatedjob_round_clients", "fl_round_clients", "stage") + " > 0", "{{stage}}"),
            text="value_and_name",
        ).no_value(NOTHING),
        number(
            "Time to round deadline",
            "The time left for the current round's training or evaluation. Only the job's server reports it.",
            "s",
            Query(f"({by_job('fl_round_deadline_timestamp_seconds')} > 0) - time()"),
            steps=[(None, BAD), (0, "text")],
        ).no_value(NOTHING),
    ]
