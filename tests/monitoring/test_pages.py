"""The pages that the chart ships: made from the code, complete, and asking only for what is exported."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import Dashboard
from prometheus_client import CollectorRegistry, ProcessCollector

from umbel.server.telemetry.metric_names import METRICS
from umbel_monitoring import alerts
from umbel_monitoring.__main__ import files, without_placement
from umbel_monitoring.units import written
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.service.metrics import OF_A_JOB, POINTS, HubMetrics

from .conftest import ROOT
from .pages import CHARTS, FILES, JOB_FILE, SILO_FILE, open_panels, panels, queries, read

PAGES = [read(path) for path in (*FILES, SILO_FILE)]
AGENT_METRICS = {metric.name for metric in AgentMetrics("1").registry.collect()}
PANELS = [pytest.param(panel, id=f"{page['uid']}: {panel['title']}") for page in PAGES for panel in panels(page)]


@pytest.mark.parametrize("name", sorted(files()))
def test_the_chart_has_what_the_code_makes(name: str) -> None:
    assert (CHARTS / name).read_text("utf-8") == files()[name], "run `make monitoring`"


def test_there_are_three_pages_and_those_of_the_hub_lead_to_each_other() -> None:
    titles = {"umbel-job": "Umbel: job", "umbel-jobs": "Umbel: jobs", "umbel-silo": "Umbel: silo"}
    assert {page["uid"]: page["title"] for page in PAGES} == titles
    links = {page["uid"]: page.get("links") for page in PAGES}
    assert not links["umbel-silo"], "a silo's Prometheus has nothing of the hub"
    for uid, other in (("umbel-job", "umbel-jobs"), ("umbel-jobs", "umbel-job")):
        (link,) = links[uid]
        assert link["url"] == f"/d/{other}?${{datasource:queryparam}}"
        assert not link["includeVars"], "the selection All matches no single job"
        assert link["keepTime"]
        assert "placement" not in link, "Grafana would hide it in a menu"


@pytest.mark.parametrize("path", [*FILES, SILO_FILE], ids=lambda path: path.stem)
def test_grafanas_own_types_read_a_page_and_write_the_same(path: Path) -> None:
    whole = read(path)
    again = json.loads(JSONEncoder(sort_keys=True).encode(Dashboard.from_json(whole)), object_hook=without_placement)
    assert again == whole


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page["uid"])
def test_panels_have_numbers_of_their_own_and_do_not_overlap(page: dict[str, Any]) -> None:
    placed = [*panels(page), *(row for row in page["panels"] if row["type"] == "row")]
    numbers = [panel["id"] for panel in placed]
    assert len(set(numbers)) == len(numbers)
    taken: dict[tuple[int, int], str] = {}
    for panel in placed:
        place = panel["gridPos"]
        assert place["x"] + place["w"] <= 24
        for x in range(place["x"], place["x"] + place["w"]):
            for y in range(place["y"], place["y"] + place["h"]):
                assert (x, y) not in taken, f"{panel['title']} over {taken[x, y]}"
                taken[x, y] = panel["title"]


@pytest.mark.parametrize("panel", PANELS)
def test_a_panel_says_what_it_shows(panel: dict[str, Any]) -> None:
    assert panel["description"].endswith(".")
    assert panel["datasource"] == {"type": "prometheus", "uid": "${datasource}"}
    assert panel["fieldConfig"]["defaults"]["unit"]
    assert panel["targets"]
    assert all(target["datasource"]["uid"] == "${datasource}" for target in panel["targets"])


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page["uid"])
def test_variables(page: dict[str, Any]) -> None:
    by_name = {variable["name"]: variable for variable in page["templating"]["list"]}
    own = ["agent"] if page["uid"] == "umbel-silo" else ["namespace", "job"]
    assert list(by_name) == ["datasource", *own]
    assert by_name["datasource"]["current"] == {"selected": True, "text": "default", "value": "default"}
    assert by_name["datasource"]["type"] == "datasource"
    used = set(re.findall(r"\$([a-z_]+)", " ".join(query.expr for query in queries(page))))
    assert used == {*own, "__interval", "__rate_interval"}


@pytest.mark.parametrize("path", [*FILES, SILO_FILE], ids=lambda path: path.stem)
def test_kubectl_apply_can_keep_a_page_in_its_annotation(path: Path) -> None:
    """It copies the whole ConfigMap into an annotation, and annotations may have 256 KiB."""
    assert len(json.dumps(path.read_text("utf-8"))) < 250_000


def test_a_jobs_first_screen_has_the_questions_and_all_else_is_collapsed() -> None:
    page = read(JOB_FILE)
    rows = [row for row in page["panels"] if row["type"] == "row"]
    asked = ["Status", "Model quality", "Current activity"]
    assert [row["title"] for row in rows if not row["collapsed"]] == asked
    assert all(row["panels"] for row in rows[len(asked) :])
    assert max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in open_panels(page)) * 38 < 750, "pixels"


@pytest.mark.parametrize("panel", PANELS)
def test_no_graph_hides_a_lone_sample(panel: dict[str, Any]) -> None:
    assert panel["fieldConfig"]["defaults"].get("custom", {}).get("showPoints") != "never"


def test_the_silos_page_asks_only_its_own_agent() -> None:
    for query in queries(read(SILO_FILE)):
        selectors = re.findall(r"\b(fl_\w+)(\{.*?\})?", query.expr)
        assert {selector for _, selector in selectors} == {'{job="$agent"}'}
        assert {name.removesuffix("_total") for name, _ in selectors} <= AGENT_METRICS


def exported() -> set[str]:
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    plain = {metric.name for found in (registry, HubMetrics("1").registry) for metric in found.collect()}
    totals = {f"{name}_total" for name in plain}
    histograms = [name for name, declared in METRICS.items() if declared.kind == "histogram"]
    parts = {f"{n}_{part}" for n in [*histograms, *plain] for part in ("bucket", "sum", "count")}
    return {*METRICS, *OF_A_JOB, *AGENT_METRICS, *plain, *totals, *parts, "ALERTS"}


@pytest.mark.parametrize("panel", PANELS)
def test_a_panel_asks_for_what_is_exported(panel: dict[str, Any]) -> None:
    for target in panel["targets"]:
        asked = set(re.findall(r"\b(fl_\w+|process_\w+|ALERTS)\b", target["expr"])) - {"fl_namespace", "fl_job"}
        assert asked <= exported()
        assert asked


def test_every_metric_of_the_server_is_on_a_page_or_known_not_to_be() -> None:
    shown = " ".join(query.expr for page in PAGES for query in queries(page))
    missing = {name for name in METRICS if not re.search(rf"\b{name}(_bucket|_sum|_count)?\b", shown)}
    assert missing == {
        "fl_build_info",
        "fl_job_round_timeout_seconds",  # the alert on old checkpoints measures with it
        "fl_round_start_timestamp_seconds",
    }


# ---- the page of the docs

DOCS = "".join((ROOT / "docs" / page).read_text("utf-8") for page in ("hub/monitoring.md", "reference/prometheus.md"))


@pytest.mark.parametrize("name", OF_A_JOB)
def test_every_metric_of_a_job_is_documented(name: str) -> None:
    declared = OF_A_JOB[name]
    short = {POINTS: f"0 to {POINTS[-1]}", (): "any of the job"}
    labels = [f"`{key}`: {short.get(values) or ', '.join(values)}" for key, values in declared.labels.items()]
    unwrapped = re.sub(r"\n +", " ", DOCS).splitlines()
    assert " - ".join([f"- `{name}`: {declared.help.rstrip('.')}.", *labels]) in unwrapped


def test_exactly_the_operators_metrics_are_documented() -> None:
    told = set(re.findall(r"^- `(fl_\w+)`", DOCS, re.MULTILINE))
    own = {f"{m.name}_total" if m.type == "counter" else m.name for m in HubMetrics("1").registry.collect()}
    assert told == {name for name in own if not name.startswith("process_")}


def test_exactly_the_agents_own_metrics_are_documented() -> None:
    told = {name.removesuffix("_total") for name in re.findall(r"^\| `(fl_agent_\w+)`", DOCS, re.MULTILINE)}
    assert told == {name for name in AGENT_METRICS if name.startswith("fl_agent_")}


def test_exactly_the_existing_alerts_are_documented() -> None:
    told = re.findall(r"^- \[`(\w+)`\]\(\.\./runbooks/\1\.md\) \((\w+)\)$", DOCS, re.MULTILINE)
    groups = (*alerts.GROUPS, *alerts.SILO_GROUPS)
    assert told == [(alert.name, alert.severity) for group in groups for alert in group.alerts]


@pytest.mark.parametrize(("seconds", "text"), [(86400, "1 day"), (7 * 86400, "7 days"), (90, "1.5 min")])
def test_the_previews_write_durations_in_the_plural(seconds: int, text: str) -> None:
    assert written(seconds, "s") == text
