"""The names, variables and links that both dashboards share."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from grafana_foundation_sdk.builders import dashboard
from grafana_foundation_sdk.models import dashboard as models

from umbel_monitoring.panels import SOURCE, Panel

JOBS, JOB = "umbel-jobs", "umbel-job"  # Grafana's uids, which appear in the dashboards' addresses
TITLES = {JOBS: "Umbel: jobs", JOB: "Umbel: job"}
TAG = "umbel"
KNOWN = '{__name__=~"fl_job_round|fl_federatedjob_round"}'  # every job that a server or the operator reports
SELECTED = 'fl_namespace=~"$namespace", fl_job=~"$job"'

Rows = Sequence[tuple[str, Sequence[Panel]]]


def by_job(metric: str, how: str = "max", *labels: str, where: str = "") -> str:
    """Returns a query with one series for each job and each value of ``labels``, whichever pod reported it."""
    selector = f"{SELECTED}, {where}" if where else SELECTED
    return f"{how} by ({', '.join(('fl_namespace', 'fl_job', *labels))}) ({metric}{{{selector}}})"


def per_interval(metric: str, *labels: str, where: str = "") -> str:
    """Returns a query for the increase of a counter in each interval that is drawn. `increase` needs a window of
    several scrapes, which would count one event in several bars. After a restart the counter itself is the increase."""
    selector = f"{SELECTED}, {where}" if where else SELECTED
    return increments(f"{metric}{{{selector}}}", *labels)


def increments(series: str, *labels: str) -> str:
    """The same for any series."""
    before = f"{series} offset $__interval"
    return f"sum by ({', '.join(labels)}) ({series} - {before} >= 0 or {series} < {before})"


def to_job() -> dashboard.DashboardLink:
    """Returns the link from a value to the dashboard of its job."""
    address = (
        f"/d/{JOB}?${{datasource:queryparam}}&var-namespace=${{__field.labels.fl_namespace}}"
        "&var-job=${__field.labels.fl_job}&${__url_time_range}"
    )
    return dashboard.DashboardLink("The job's dashboard").url(address).target_blank(False)


def to_job_of_row() -> dashboard.DashboardLink:
    address = (
        f"/d/{JOB}?${{datasource:queryparam}}&var-namespace=${{__data.fields.Namespace}}"
        "&var-job=${__data.fields.Job}&${__url_time_range}"
    )
    return dashboard.DashboardLink("The job's dashboard").url(address).target_blank(False)


def new_dashboard(uid: str, description: str, span: str, content: Rows, *, one_job: bool) -> dashboard.Dashboard:
    made = (
        dashboard.Dashboard(TITLES[uid])
        .uid(uid)
        .description(description)
        .tags([TAG])
        .refresh("30s")
        .time(f"now-{span}", "now")
        .timezone("browser")
        .tooltip(models.DashboardCursorSync.CROSSHAIR)
        .readonly()
        .link(
            dashboard.DashboardLink("Umbel")
            .type(models.DashboardLinkType.DASHBOARDS)
            .tags([TAG])
            .include_vars(True)
            .keep_time(True)
        )
    )
    for variable in _variables(one_job):
        made = made.with_variable(variable)
    number = itertools.count(1)  # Grafana addresses a single panel by this id
    for title, panels in content:
        made = made.with_row(dashboard.Row(title).id(next(number)))
        for panel in panels:
            made = made.with_panel(panel.id(next(number)))
    return made


def _variables(one_job: bool) -> list[dashboard.DatasourceVariable | dashboard.QueryVariable]:
    source = dashboard.DatasourceVariable("datasource").label("Data source").type("prometheus")
    namespace = _values("namespace", "Namespace", f"label_values({KNOWN}, fl_namespace)", one_job)
    within = KNOWN.removesuffix("}") + ', fl_namespace=~"$namespace"}'
    return [source, namespace, _values("job", "Job", f"label_values({within}, fl_job)", one_job)]


def _values(name: str, label: str, query: str, one: bool) -> dashboard.QueryVariable:
    made = (
        dashboard.QueryVariable(name)
        .label(label)
        .datasource(SOURCE)
        .query({"query": query, "refId": "A"})
        .definition(query)
        .refresh(models.VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(models.VariableSort.ALPHABETICAL_ASC)
    )
    return made if one else made.multi(True).include_all(True).all_value(".*")
