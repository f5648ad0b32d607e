"""The names, variables and links that the dashboards share."""

import itertools
from collections.abc import Sequence

from grafana_foundation_sdk.builders import dashboard
from grafana_foundation_sdk.models import dashboard as models

from umbel.status.job_reasons import STATES
from umbel_monitoring.panels import SOURCE, Panel, Query, graph

# Grafana's uids, which appear in the dashboards' addresses.
JOBS = "umbel-jobs"
JOB = "umbel-job"
SILO = "umbel-silo"
TITLES = {JOBS: "Umbel: jobs", JOB: "Umbel: job", SILO: "Umbel: silo"}
LEADS_TO = {JOBS: JOB, JOB: JOBS}  # a silo has a Prometheus of its own, so no link leads to its dashboard or from it
TAG = "umbel"
KNOWN = '{__name__=~"fl_job_round|fl_federatedjob_round"}'  # every job that a server or the operator reports
JOB_LABELS = "fl_namespace, fl_job"
SELECTED = 'fl_namespace=~"$namespace", fl_job=~"$job"'
# Agents export the operator's metrics of reconciles too, and a scrape job may have any name. Only an operator has this.
OPERATOR = "fl_operator_watch_echo_timestamp_seconds"

Rows = Sequence[tuple[str, Sequence[Panel]]]


def by_job(metric: str, how: str = "max", *labels: str, where: str = "") -> str:
    """Returns a query with one series for each job and each value of ``labels``, whichever pod reported it."""
    selector = f"{SELECTED}, {where}" if where else SELECTED
    return f"{how} by ({', '.join(('fl_namespace', 'fl_job', *labels))}) ({metric}{{{selector}}})"


def either(first: str, second: str, *labels: str, where: str = "", per_job: bool = False) -> str:
    """Like `by_job`, for two metrics of the same thing: the second stands in for series that the first lacks. With
    ``per_job``, it does so only for jobs of which the first has no series at all."""
    one, other = (by_job(metric, "max", *labels, where=where) for metric in (first, second))
    return f"({one} or {'on (fl_namespace, fl_job) ' if per_job else ''}{other})"


def with_label(query: str, label: str, value: str, source: str = "") -> str:
    """Returns a query whose series have one more label. In ``value``, ``$1`` stands for the label ``source``."""
    return f'label_replace({query}, "{label}", "{value}", "{source}", "(.*)")'


def counts(query: str, by: str = "") -> str:
    """Returns a query for the counts above zero by their label ``reason``, or else for one zero named "total". ``by``:
    the labels of a job, if there is one."""
    return f"{query} > 0 or on ({by}) {with_label(f'sum by ({by}) ({query})', 'reason', 'total')}"


def phase_or_wait(phase: str) -> str:
    """Returns a query with one series for each job. Its label ``phase`` is that of the query ``phase``, unless the job
    is in a normal wait, such as that for an approval."""
    shown = "|".join(row.name for row in STATES.values() if row.is_normal_wait)
    waits = by_job("fl_federatedjob_waiting", "max", "reason", where=f'reason=~"{shown}"')
    named = with_label(f"{waits} == 1", "phase", "$1", "reason")
    return f"(max by ({JOB_LABELS}, phase) ({named}) or on ({JOB_LABELS}) {phase} == 1)"


def progress(committed: str, total: str) -> str:
    """Returns a query for the share of a job's rounds. An analysis has no total, so it has none until its end."""
    complete = by_job("fl_federatedjob_status_phase", where='phase="Complete"')
    return f"{committed} / ({total} > 0) or ({complete} == 1 and {committed})"


def per_interval(metric: str, *labels: str, where: str = "") -> str:
    """Returns a query for the increase of a counter in each interval that is drawn. `increase` needs a window of
    several scrapes, which would count one event in several bars. After a restart the counter itself is the increase."""
    selector = f"{SELECTED}, {where}" if where else SELECTED
    return increments(f"{metric}{{{selector}}}", *labels)


def increments(series: str, *labels: str, beside: str = "") -> str:
    """The same for any series. One that ended within the interval counts up to its last sample, and a new one counts
    from zero. One that was seen within the day before is not new: its scrapes have failed in between.

    ``beside``: count only in processes that export this series too."""
    now = latest(series)
    counted = f"{now} - last_over_time({series}[1d] offset $__interval) >= 0 or {now}"
    if beside:
        counted = f"({counted}) and on (job, instance) {latest(beside)}"
    return f"sum by ({', '.join(labels)}) ({counted})"


def latest(series: str) -> str:
    """Returns a query for the current value of a series, or for its last one if it ended within the interval."""
    return f"({series} or last_over_time({series}[$__interval]))"


def to_job() -> dashboard.DashboardLink:
    """Returns the link from a value to the dashboard of its job."""
    address = (
        f"/d/{JOB}?${{datasource:queryparam}}&var-namespace=${{__field.labels.fl_namespace}}"
        "&var-job=${__field.labels.fl_job}&${__url_time_range}"
    )
    return dashboard.DashboardLink("Open job dashboard").url(address).target_blank(False)


def to_job_of_row() -> dashboard.DashboardLink:
    address = (
        f"/d/{JOB}?${{datasource:queryparam}}&var-namespace=${{__data.fields.Namespace}}"
        "&var-job=${__data.fields.Job}&${__url_time_range}"
    )
    return dashboard.DashboardLink("Open job dashboard").url(address).target_blank(False)


def _to_dashboard(uid: str) -> dashboard.DashboardLink:
    """Passes on only the data source and the time. The selection "All" would match no job in a job's dashboard."""
    link = dashboard.DashboardLink(TITLES[uid]).type(models.DashboardLinkType.LINK).icon("dashboard")
    return link.url(f"/d/{uid}?${{datasource:queryparam}}").include_vars(False).keep_time(True)


def resource_graphs(titles: tuple[str, str], beside: str, width: int) -> list[Panel]:
    """Returns the graphs of memory and CPU against their limits, for the process that exports the series ``beside``."""

    def of_process(series: str) -> str:
        return f"max(({series}) and on (job, instance) {beside})"

    memory = "process_container_memory_bytes or process_resident_memory_bytes"
    cpu = " or ".join(f"rate({name}_cpu_seconds_total[$__rate_interval])" for name in ("process_container", "process"))
    scope = "Without a container limit, this compares the process with the machine's capacity."
    return [
        graph(
            titles[0],
            f"The container is killed at its limit. {scope}",
            "bytes",
            Query(of_process(memory), "used"),
            Query(of_process("process_memory_limit_bytes"), "limit"),
            width=width,
        ),
        graph(
            titles[1],
            f"In cores. The container is throttled at its limit. {scope}",
            "none",
            Query(of_process(cpu), "used"),
            Query(of_process("process_cpu_limit_cores"), "limit"),
            width=width,
        ),
    ]


def new_dashboard(
    uid: str,
    description: str,
    span: str,
    content: Rows,
    variables: Sequence[dashboard.QueryVariable],
    collapsed: Rows = (),
) -> dashboard.Dashboard:
    """Returns a dashboard with the open rows of ``content``, followed by the ``collapsed`` ones."""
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
    )
    if uid in LEADS_TO:
        made = made.link(_to_dashboard(LEADS_TO[uid]))
    for variable in (_data_source(), *variables):
        made = made.with_variable(variable)
    number = itertools.count(1)  # Grafana addresses a single panel by this id
    for title, panels in content:
        made = made.with_row(dashboard.Row(title).id(next(number)))
        for panel in panels:
            made = made.with_panel(panel.id(next(number)))
    for title, panels in collapsed:
        row = dashboard.Row(title).id(next(number))
        for panel in panels:
            row = row.with_panel(panel.id(next(number)))  # a row that holds its panels is collapsed
        made = made.with_row(row)
    return made


def _data_source() -> dashboard.DatasourceVariable:
    """The value "default" selects Grafana's default data source. Without it, the first one by name is selected."""
    default = models.VariableOption(selected=True, text="default", value="default")
    return dashboard.DatasourceVariable("datasource").label("Data source").type("prometheus").current(default)


def job_variables(*, one: bool) -> list[dashboard.QueryVariable]:
    """Returns the variables that select one job, or any number of them."""
    within = KNOWN.removesuffix("}") + ', fl_namespace=~"$namespace"}'
    return [
        label_variable("namespace", "Namespace", f"label_values({KNOWN}, fl_namespace)", one=one),
        label_variable("job", "Job", f"label_values({within}, fl_job)", one=one),
    ]


def label_variable(name: str, label: str, query: str, *, one: bool) -> dashboard.QueryVariable:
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
