"""Tests the shipped alerts and thresholds with promtool."""

import json
import math
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from umbel.server.telemetry.metric_names import SECONDS
from umbel_monitoring import alerts, rule
from umbel_monitoring.dashboards import increments

from . import course
from .pages import FILES, JOB_FILE, SILO_FILE, queries, read, substituted
from .scenarios import HEALTHY_HUB, QUEUED_JOB, READY, ROUND, SCENARIOS, STARTING_JOB, STOPPED_HUB, Scenario
from .troubles import AT_THE_END, BEGIN, PROGRESSING, RECURRING, TROUBLES, UNRELATED, Trouble

ROOT = Path(__file__).parents[2]
BOTH_CHARTS = (*alerts.GROUPS, *alerts.SILO_GROUPS)
ALERTS = {alert.name: alert for group in BOTH_CHARTS for alert in group.alerts}
HUB_ALERTS = {alert.name for group in alerts.GROUPS for alert in group.alerts}
SHIPPED = rule.defaults(alerts.GROUPS)
LABEL = re.compile(r"{{ \$labels\.(\w+) }}")

pytestmark = pytest.mark.system  # promtool


def _another(name: str, value: Any) -> Any:
    if isinstance(value, bool):
        return value
    if isinstance(value, int | float):
        return value + 1
    return "page" if name == "severity" else "7m"


def _folded(part: Any) -> Any:
    """Helm's `>-` makes one line of several."""
    return json.loads(re.sub(r"(\\n|\s)+", " ", json.dumps(part)))


def promtool(*arguments: object) -> None:
    done = subprocess.run(["promtool", *map(str, arguments)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture
def rules(tmp_path: Path) -> Path:
    path = tmp_path / "rules.yaml"
    path.write_text(yaml.safe_dump(rule.rules(BOTH_CHARTS, rule.defaults(BOTH_CHARTS), alerts.RUNBOOKS)))
    return path


def test_promtool_finds_no_fault_in_the_rules(rules: Path) -> None:
    promtool("check", "rules", "--lint-fatal", rules)


def expected(scenario: Scenario) -> list[dict[str, Any]]:
    if not scenario.says:
        return []
    alert = ALERTS[scenario.alert]
    summary = LABEL.sub(lambda match: scenario.labels[match[1]], alert.summary)
    return [
        {
            "exp_labels": {**scenario.labels, "severity": alert.severity, "namespace": "umbel-system"},
            "exp_annotations": {
                "summary": summary,
                "description": scenario.says,
                "runbook_url": f"{alerts.RUNBOOKS}{alert.name}.md",
            },
        }
    ]


def tried(scenario: Scenario, rules: Path) -> dict[str, Any]:
    """Returns the scenario in promtool's test format."""
    asked = {"alertname": scenario.alert, "eval_time": scenario.at, "exp_alerts": expected(scenario)}
    series = [{"series": name, "values": values} for name, values in scenario.series.items()]
    test = {"interval": "1m", "input_series": series, "alert_rule_test": [asked]}
    return {"rule_files": [str(rules)], "evaluation_interval": "1m", "tests": [test]}


@pytest.mark.parametrize("scenario", SCENARIOS, ids=str)
def test_an_alert_fires_when_it_should_and_not_otherwise(scenario: Scenario, rules: Path, tmp_path: Path) -> None:
    path = tmp_path / "test.yaml"
    path.write_text(json.dumps(tried(scenario, rules)))
    promtool("test", "rules", path)


def test_every_alert_is_tried_both_ways() -> None:
    assert {scenario.alert for scenario in SCENARIOS if scenario.says} == set(ALERTS)
    assert {scenario.alert for scenario in SCENARIOS if not scenario.says} == set(ALERTS)


def check_firing(
    trouble: Trouble, end: int, answers: dict[tuple[int, int], bool], folder: Path, hold: str = ""
) -> None:
    """Plays a trouble that ends at minute ``end``. ``answers``: whether it fires, for spans of minutes."""
    alert = ALERTS[trouble.alert]
    values = {alert.key: alert.values | {"for": hold or alert.hold}}
    rules = folder / "rules.yaml"
    rules.write_text(yaml.safe_dump(rule.rules([rule.Group("alone", [alert])], values, alerts.RUNBOOKS)))
    asked = [
        {
            "expr": f'group(last_over_time(ALERTS{{alertname="{trouble.alert}", alertstate="firing"}}'
            f"[{(last - first) * 60 + 30}s]))",
            "eval_time": f"{last}m",
            "exp_samples": [{"labels": "{}", "value": 1}] if fires else [],
        }
        for (first, last), fires in answers.items()
    ]
    minutes = max(last for _, last in answers)
    series = [{"series": name, "values": values} for name, values in trouble.played(end, minutes).items()]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": asked}
    path = rules.with_name("test.yaml")
    path.write_text(json.dumps({"rule_files": [str(rules)], "evaluation_interval": "1m", "tests": [test]}))
    promtool("test", "rules", path)


@pytest.mark.parametrize("trouble", [trouble for trouble in TROUBLES if trouble.short], ids=str)
def test_a_short_disturbance_fires_nothing(trouble: Trouble, tmp_path: Path) -> None:
    check_firing(trouble, BEGIN + trouble.short, {(0, BEGIN + 90): False}, tmp_path)


@pytest.mark.parametrize("trouble", UNRELATED, ids=str)
def test_an_earlier_disturbance_does_not_make_a_short_one_fire(trouble: Trouble, tmp_path: Path) -> None:
    check_firing(trouble, 200, {(0, 200): False}, tmp_path)


@pytest.mark.parametrize("trouble", TROUBLES, ids=str)
def test_an_alert_stops_within_five_minutes_of_its_trouble(trouble: Trouble, tmp_path: Path) -> None:
    end = BEGIN + trouble.lasting
    stopped = end + 5 + trouble.stays_true
    before_the_end = (end - 1, end - 1)
    check_firing(trouble, end, {(0, BEGIN - 1): False, before_the_end: True, (stopped, stopped + 70): False}, tmp_path)


@pytest.mark.parametrize("minutes_apart", [10, 17, 20])
def test_a_server_that_crashes_slowly_fires_without_a_break_until_a_commit(minutes_apart: int, tmp_path: Path) -> None:
    trouble = Trouble(
        "UmbelServerNotReady",
        "it is killed late in each attempt",
        {
            READY: lambda moment: int(not moment.troubled or moment.minute % minutes_apart > 0),
            ROUND: lambda moment: int(moment.over),
            **PROGRESSING,
        },
    )
    each_minute = {(minute, minute): True for minute in range(75, 130)}
    check_firing(trouble, 130, {**each_minute, (135, 200): False}, tmp_path)


@pytest.mark.parametrize("minutes", [5, 60])
@pytest.mark.parametrize("trouble", [*TROUBLES, *RECURRING], ids=str)
def test_a_persistent_problem_fires_with_a_longer_for(trouble: Trouble, minutes: int, tmp_path: Path) -> None:
    first = BEGIN + minutes + (60 if trouble in RECURRING else 25)
    without_a_break = {(minute, minute): True for minute in range(first, first + 30)}
    check_firing(
        trouble, first + 30, {(0, BEGIN + minutes - 1): False, **without_a_break}, tmp_path, hold=f"{minutes}m"
    )


@pytest.mark.parametrize("trouble", AT_THE_END, ids=str)
def test_a_problem_at_the_end_of_a_job_fires_with_a_for_of_an_hour(trouble: Trouble, tmp_path: Path) -> None:
    answers = {(0, 69): False, (70, 70): True, (129, 129): True, (135, 140): False}
    check_firing(trouble, 10, answers, tmp_path, hold="1h")


def test_every_alert_has_a_trouble_that_ends() -> None:
    assert {trouble.alert for trouble in TROUBLES} == set(ALERTS)
    assert {trouble.alert for trouble in TROUBLES if trouble.short} == set(ALERTS) - {"UmbelJobFailed"}


def assert_only_these_fire(names: list[str], series: dict[str, str], rules: Path) -> None:
    """Checks which of all alerts fire at any time in half an hour."""
    fired = 'group by (alertname) (last_over_time(ALERTS{alertstate="firing"}[30m]))'
    samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names]
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": fired, "eval_time": "30m", "exp_samples": samples}],
    }
    path = rules.with_name("test.yaml")
    path.write_text(json.dumps({"rule_files": [str(rules)], "evaluation_interval": "1m", "tests": [test]}))
    promtool("test", "rules", path)


@pytest.mark.parametrize("state", STOPPED_HUB)
def test_each_state_in_which_the_hub_stops_working_fires_its_alert(state: str, rules: Path) -> None:
    alert, series = STOPPED_HUB[state]
    assert f"| {state} | `{alert}` |" in (ROOT / "docs/hub/monitoring.md").read_text("utf-8")
    assert_only_these_fire([alert], HEALTHY_HUB | series, rules)


def test_no_alert_fires_while_jobs_start(rules: Path) -> None:
    assert_only_these_fire([], HEALTHY_HUB | STARTING_JOB, rules)


def test_a_round_that_waits_for_queued_silos_fires_no_alert(rules: Path) -> None:
    assert_only_these_fire([], HEALTHY_HUB | QUEUED_JOB, rules)


@pytest.mark.parametrize("labels", [{"team": "ml"}, {"namespace": "{{ $labels.fl_namespace }}"}])
@pytest.mark.parametrize("chart", [charts.HUB, charts.SILO], ids=["hub", "silo"])
def test_alerts_have_the_releases_namespace_and_the_labels_of_the_values(chart: Path, labels: dict[str, str]) -> None:
    options = ["--namespace=fl", "--set=prometheusRule.enabled=true", f"--set-json=alerts.labels={json.dumps(labels)}"]
    options += ["--set=site.silo=a,hub.existingSecret=hub"] if chart == charts.SILO else []
    (rendered,) = charts.rendered(chart, *options, "--show-only=templates/prometheusrule.yaml")
    entries = [entry for group in rendered["spec"]["groups"] for entry in group["rules"]]
    assert entries
    for entry in entries:
        assert entry["labels"] == {"namespace": "fl", "severity": ALERTS[entry["alert"]].severity, **labels}


def test_a_common_label_severity_is_refused_since_it_would_have_no_effect() -> None:
    with pytest.raises(ClusterError, match="severity"):
        charts.rendered(charts.HUB, "--set=alerts.labels.severity=page")


# ---- the rules that the chart renders

ALL_CHANGED = {key: {name: _another(name, value) for name, value in values.items()} for key, values in SHIPPED.items()}


@pytest.mark.parametrize("values", [{}, course.SHORTER, ALL_CHANGED], ids=["shipped", "shorter", "all-changed"])
def test_the_chart_renders_the_same_rules_as_the_code(values: dict[str, Any], tmp_path: Path) -> None:
    """Each value beneath `alerts` has its effect, and what the tests try is what is installed."""
    whole = {key: {**shipped, **values.get(key, {})} for key, shipped in SHIPPED.items()}
    made = rule.rules(alerts.GROUPS, whole, alerts.RUNBOOKS)
    assert _folded(course.from_the_chart(values, tmp_path)) == _folded(made)


def silo_rules(*values: str) -> Any:
    required = ("site.silo=a", "hub.existingSecret=hub", "prometheusRule.enabled=true")
    options = (f"--set={value}" for value in (*required, *values))
    return charts.rendered(charts.SILO, *options, "--show-only=templates/prometheusrule.yaml")[0]["spec"]


def test_the_silos_chart_renders_the_same_rules_as_the_code() -> None:
    changed = {"enabled": True, "for": "7m", "severity": "page", "rounds": 5}
    rendered = silo_rules(*(f"alerts.clientLate.{name}={value}" for name, value in changed.items()))
    values = rule.defaults(alerts.SILO_GROUPS) | {"clientLate": changed}
    assert _folded(rendered) == _folded(rule.rules(alerts.SILO_GROUPS, values, alerts.RUNBOOKS))
    assert silo_rules(*(f"alerts.{key}.enabled=false" for key in values)) == {"groups": []}


def test_values_that_were_reused_from_a_release_without_alerts_get_a_remedy() -> None:
    with pytest.raises(ClusterError, match="--reset-then-reuse-values"):
        silo_rules("alerts=null")


@pytest.mark.parametrize("half", [0, 1])
def test_each_can_be_switched_off_without_its_neighbours(half: int, tmp_path: Path) -> None:
    off = {key: {"enabled": False} for key in list(SHIPPED)[half::2]}
    made = rule.rules(alerts.GROUPS, {key: {**SHIPPED[key], **off.get(key, {})} for key in SHIPPED}, alerts.RUNBOOKS)
    assert _folded(course.from_the_chart(off, tmp_path)) == _folded(made)


@pytest.mark.parametrize(
    ("given", "address"),
    [
        ("Wiki: umbel/", "Wiki: umbel/UmbelJobFailed.md"),
        ("https://wiki.example/runbooks", "https://wiki.example/runbooks/UmbelJobFailed.md"),
        ("https://wiki.example/?page=", "https://wiki.example/?page=UmbelJobFailed.md"),
    ],
)
def test_text_in_the_values_stays_text(given: str, address: str, tmp_path: Path) -> None:
    made = course.from_the_chart({"runbooks": given, "jobFailed": {"severity": "1"}}, tmp_path)
    found = {entry["alert"]: entry for group in made["groups"] for entry in group["rules"]}
    assert found.keys() == HUB_ALERTS
    assert found["UmbelJobFailed"]["annotations"]["runbook_url"] == address
    assert found["UmbelJobFailed"]["labels"] == {"severity": "1", "namespace": "umbel-system"}


def test_thresholds_and_durations_are_values() -> None:
    shorter = {key: {**values, "for": "1s", "severity": "page"} for key, values in SHIPPED.items()}
    shorter["waitingForSilos"]["enabled"] = False
    shorter["metricsWithheld"]["rounds"] = 2
    made = rule.rules(alerts.GROUPS, shorter, "https://runbooks.example.org/")
    found = {entry["alert"]: entry for group in made["groups"] for entry in group["rules"]}
    assert found.keys() == HUB_ALERTS - {"UmbelWaitingForSilos"}
    assert {entry["for"] for entry in found.values()} == {"1s"}
    assert {entry["labels"]["severity"] for entry in found.values()} == {"page"}
    assert ">= 2" in found["UmbelMetricsWithheld"]["expr"]
    address = found["UmbelMetricsWithheld"]["annotations"]["runbook_url"]
    assert address == "https://runbooks.example.org/UmbelMetricsWithheld.md"


def test_the_values_that_the_chart_has_are_the_defaults() -> None:
    assert yaml.safe_load(rule.commented(alerts.GROUPS)) == SHIPPED


def test_every_alert_has_a_runbook_and_every_runbook_an_alert() -> None:
    pages = {path.stem: path.read_text("utf-8") for path in (ROOT / "docs/runbooks").glob("Umbel*.md")}
    assert pages.keys() == ALERTS.keys()
    for name, text in pages.items():
        headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
        assert headings == [name, "What it means", "What to look at", "What to do"], name


def test_bars_count_each_event_once(tmp_path: Path) -> None:
    """The process restarts before the sixth scrape."""
    expr = increments("rounds", "outcome").replace("$__interval", "1m")
    asked = [
        {"expr": expr, "eval_time": f"{minute}m", "exp_samples": [{"labels": '{outcome="x"}', "value": bar}]}
        for minute, bar in enumerate([1, 0, 0, 2, 1, 0], 1)
    ]
    series = [{"series": 'rounds{outcome="x"}', "values": "0 1 1 1 3 1 1"}]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": asked}
    (tmp_path / "test.yaml").write_text(yaml.safe_dump({"tests": [test]}))
    promtool("test", "rules", tmp_path / "test.yaml")


def evaluates_to(value: float, expr: str, series: dict[str, str], folder: Path) -> None:
    """Checks the sum of the expression's series after half an hour, with a scrape every 30 seconds."""
    asked = {"expr": f"sum({expr})", "eval_time": "30m", "exp_samples": [{"labels": "{}", "value": value}]}
    given = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "30s", "input_series": given, "promql_expr_test": [asked]}
    (folder / "test.yaml").write_text(yaml.safe_dump({"tests": [test]}))
    promtool("test", "rules", folder / "test.yaml")


@pytest.mark.parametrize("step", ["10s", "1m", "2m", "5m"])
@pytest.mark.parametrize(
    ("pods", "events"),
    [
        pytest.param(["0 0 0 1 2 3 4 5 5 stale", "_x11 1 2 3 4 5 5 5 stale"], 10, id="a new pod"),
        pytest.param(["_x1 0+1x30 stale"], 30, id="a job that ends"),
        pytest.param(["_x1 0+1x6 stale"], 6, id="a brief job"),
        pytest.param(["0+1x7 stale _x20 9 10+0x40"], 10, id="failed scrapes"),
    ],
)
def test_bars_add_up_to_the_events(pods: list[str], events: int, step: str, tmp_path: Path) -> None:
    bars = substituted(increments("rounds", "outcome"), __interval=step)
    series = {f'rounds{{outcome="x", instance="{number}"}}': values for number, values in enumerate(pods)}
    evaluates_to(events, f"sum_over_time(({bars})[1h:{step}])", series, tmp_path)


@pytest.mark.parametrize(("round_seconds", "minutes"), [(30, 1), (3 * 3600, 180), (20 * 3600, 1200)])
def test_a_rounds_duration_is_shown_until_the_next_one_ends(round_seconds: int, minutes: int, tmp_path: Path) -> None:
    """Looks just before the third release, with one sample a minute."""

    def steps(size: float) -> str:
        return " ".join(f"{size * number}x{minutes - 1}" for number in range(3))

    job = 'fl_namespace="a", fl_job="b"'
    histogram = "fl_round_duration_seconds"
    series = {f"fl_job_round{{{job}}}": steps(1), f"{histogram}_count{{{job}}}": steps(1)}
    series[f"{histogram}_sum{{{job}}}"] = steps(round_seconds)
    for bound in (*SECONDS, math.inf):
        series[f'{histogram}_bucket{{{job}, le="{bound}"}}'] = steps(round_seconds <= bound)
    mean, quantile = (
        substituted(query.expr, namespace="a", job="b", __rate_interval="2m")
        for query in queries(read(JOB_FILE))
        if query.panel == "Round duration"
    )
    checks = [f"round({mean}) == bool {round_seconds}", f"abs(({quantile}) / {round_seconds} - 1) < bool 0.2"]
    expected_one = {"eval_time": f"{3 * minutes - 1}m", "exp_samples": [{"labels": "{}", "value": 1}]}
    given = [{"series": name, "values": values} for name, values in series.items()]
    test = {
        "interval": "1m",
        "input_series": given,
        "promql_expr_test": [{"expr": check, **expected_one} for check in checks],
    }
    (tmp_path / "test.yaml").write_text(yaml.safe_dump({"tests": [test]}))
    promtool("test", "rules", tmp_path / "test.yaml")


def test_operator_and_agent_in_one_scrape_job_are_told_apart(tmp_path: Path) -> None:
    """A minute has 2 errors of the operator and 20 of the agent. Only the agent takes more than a second."""
    operator, agent = 'job="pods", instance="operator"', 'job="pods", instance="agent"'
    series = {
        f"fl_operator_watch_echo_timestamp_seconds{{{operator}}}": "0x60",
        f"fl_agent_hub_last_success_timestamp_seconds{{{agent}}}": "0x60",
        f"fl_reconcile_errors_total{{{operator}}}": "0+1x60",
        f"fl_reconcile_errors_total{{{agent}}}": "0+10x60",
    }
    for process, quick in ((operator, 1), (agent, 0)):
        for bound, count in (("1", quick), ("9", 1), ("+Inf", 1)):
            series[f'fl_reconcile_duration_seconds_bucket{{{process}, le="{bound}"}}'] = f"0+{count}x60"
    shown = [query for path in (*FILES, SILO_FILE) for query in queries(read(path)) if "fl_reconcile_" in query.expr]
    for query, value in zip(shown, (0.5, 0.99, 2, 20), strict=True):
        expr = substituted(query.expr, agent="pods", __interval="1m", __rate_interval="2m")
        evaluates_to(value, f"round(100 * {expr}) / 100", series, tmp_path)
