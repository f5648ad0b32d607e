"""Values: what is wrong is refused with its path, what may be said has an effect."""

import json
import re
import shutil
from pathlib import Path
from typing import Any

import chartdoc
import click
import pytest
import yaml
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from umbel_operator.agent.settings.site import load, parse
from umbel_operator.cli import hub_traces_option
from umbel_operator.hub.settings import TracingSettings

from .sample_values import EVERYTHING, SITE

pytestmark = pytest.mark.system  # helm


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_lint(chart: Path) -> None:
    said = charts.helm("lint", "--strict", chart, *EVERYTHING[chart])
    assert "0 chart(s) failed" in said


@pytest.mark.parametrize(
    ("chart", "wrong", "path"),
    [
        (charts.HUB, "imge.tag=1", "additional properties 'imge' not allowed"),
        (charts.HUB, "image.digest=sha256:12", "at '/image/digest'"),
        (charts.HUB, "image.pullPolicy=Sometimes", "at '/image/pullPolicy'"),
        (charts.HUB, "crds.keep=perhaps", "at '/crds/keep': got string, want boolean"),
        (charts.HUB, "logLevel=verbose", "at '/logLevel'"),
        (charts.SILO, "logLevel=DEBUG", "at '/logLevel'"),
        (charts.HUB, "backup.existingClaim=My_Claim", "at '/backup/existingClaim'"),
        (charts.HUB, "backup.keep=0", "at '/backup/keep'"),
        (charts.HUB, "backup.existingClaim=a,backup.schedule=hourly", "backup.schedule: "),
        (charts.HUB, "backup.existingClaim=a,backup.schedule=0 24 * * *", "backup.schedule: "),
        (charts.HUB, "backup.existingClaim=a,backup.schedule=0 0 * * * *", "backup.schedule: "),
        (charts.HUB, "service.port=0", "at '/service/port'"),
        (charts.HUB, "uninstall.timeoutSeconds=1", "at '/uninstall/timeoutSeconds'"),
        (charts.HUB, "tracing.endpoint=collector:4318", "at '/tracing/endpoint'"),
        (charts.HUB, "tracing.endpoint=https://me:secret@collector", "at '/tracing/endpoint'"),
        (charts.HUB, "affinity.nodeAfinity.x=1", "at '/affinity': additional properties 'nodeAfinity' not allowed"),
        (charts.HUB, "tracing.ports={70000}", "at '/tracing/ports/0'"),
        (charts.HUB, "networkPolicy.apiServer.cidrs={everywhere}", "at '/networkPolicy/apiServer/cidrs/0'"),
        (charts.SILO, "site.silo=Hospital", "at '/site/silo'"),
        (charts.SILO, "site.policy.image=x", "at '/site/policy': additional properties 'image' not allowed"),
        (charts.SILO, "site.datasets.ct.volume=x", "at '/site/datasets/ct': additional properties 'volume' not"),
        (charts.SILO, "site.state.size=much", "at '/site/state/size'"),
        (charts.SILO, "site.pods.ceilings.cpu=many", "at '/site/pods/ceilings/cpu'"),
        (charts.SILO, "site.network.egress[0].ports={70000}", "at '/site/network/egress/0/ports/0'"),
        (charts.SILO, "site.slurm.partition=x", "at '/site': additional properties 'slurm' not allowed"),
        (
            charts.SILO,
            "site.policy.approval=Auto",
            "site.policy sets approval Auto without clients, namespaces, jobs: ",
        ),
        (charts.SILO, "site.policy.approval=Auto,site.policy.jobs={a}", "Auto without clients, namespaces: list what"),
        (
            charts.SILO,
            "site.policy.approvedRequests[0].job=a,site.policy.approvedRequests[0].digest=abc",
            "at '/site/policy/approvedRequests/0/digest'",
        ),
        (
            charts.SILO,
            "site.policy.approval=Auto,site.policy.approvedRequests[0].job=a,"
            f"site.policy.approvedRequests[0].digest={'a' * 64}",
            "site.policy cannot combine approvedRequests with approval Auto",
        ),
        (
            charts.SILO,
            "site.policy.requireDigest=false",
            "site.policy cannot combine requireDigest false with approval Manual",
        ),
        (
            charts.SILO,
            "site.datasets.ct.volumeClaim=nas,site.datasets.ct.volumes[0].volumeClaim=nas,"
            "site.datasets.ct.volumes[0].mountPath=/cache,site.datasets.ct.volumes[0].readOnly=false",
            "site.datasets.ct.volumes makes nas writable, which holds a dataset",
        ),
        (
            charts.SILO,
            "site.datasets.ct.volumes[0].volumeClaim=nas,site.datasets.ct.volumes[0].mountPath=/scans,"
            "site.datasets.ct.volumes[1].volumeClaim=nas,site.datasets.ct.volumes[1].mountPath=/cache,"
            "site.datasets.ct.volumes[1].subPath=cache,site.datasets.ct.volumes[1].readOnly=false",
            "site.datasets.ct.volumes makes nas writable, which holds a dataset",
        ),
        (charts.SILO, "hub.existingSecret=", "no hub connection is configured"),
        (charts.SILO, "hub.kubeconfig=x", "hub.kubeconfig and hub.existingSecret cannot be combined: set only one"),
    ],
)
def test_what_is_wrong_is_refused_with_its_path(chart: Path, wrong: str, path: str) -> None:
    with pytest.raises(ClusterError) as error:
        charts.rendered(chart, *(SITE if chart == charts.SILO else ()), f"--set={wrong}")
    assert path in str(error.value)


@pytest.mark.parametrize("schedule", ["*/15 * * * *", "5,35 6-22/2 * JAN-dec mon-fri", "59 23 31 12 0", "@weekly"])
def test_a_cron_schedule_is_accepted(schedule: str) -> None:
    backup = json.dumps({"existingClaim": "backups", "schedule": schedule})
    *_, cron_job = charts.rendered(charts.HUB, f"--set-json=backup={backup}", "--show-only=templates/backup.yaml")
    assert cron_job["spec"]["schedule"] == schedule


def test_a_silo_has_a_name() -> None:
    with pytest.raises(ClusterError, match=r"site.silo is required: set it to the silo's name at the hub"):
        charts.rendered(charts.SILO, "--set=hub.existingSecret=hub")


def test_a_bundle_must_belong_to_the_silo(tmp_path: Path) -> None:
    given = f"--set-file=join.bundle={tmp_path / 'bundle'}"
    (tmp_path / "bundle").write_text(BUNDLE)
    (found,) = (obj for obj in charts.rendered(charts.SILO, given) if obj["kind"] == "ConfigMap")
    assert yaml.safe_load(found["data"]["site.yaml"]) == {"silo": "hospital-a"}, "the name is the bundle's"
    with pytest.raises(ClusterError, match=r"join.bundle invites silo hospital-a, but site.silo is hospital-b"):
        charts.rendered(charts.SILO, given, "--set=site.silo=hospital-b")
    (tmp_path / "bundle").write_text("kind: Config\nclusters: []\n")
    with pytest.raises(ClusterError, match=r"join.bundle is not a JoinBundle: pass the output of `umbel silo invite`"):
        charts.rendered(charts.SILO, given)


def test_an_invalid_kubeconfig_is_refused(tmp_path: Path) -> None:
    (tmp_path / "hub").write_text("hello")
    with pytest.raises(ClusterError, match="is not a valid kubeconfig: pass the output of `umbel silo add`"):
        charts.rendered(charts.SILO, "--set=site.silo=a", f"--set-file=hub.kubeconfig={tmp_path / 'hub'}")


def _another(part: dict[str, Any]) -> Any:
    """A value that the schema takes and that is not the default."""
    default, kind = part["default"], part["type"]
    if "enum" in part:
        return next(value for value in part["enum"] if value not in ("", default))
    if kind == "boolean":
        return not default
    if kind in ("integer", "number"):
        return default + 1 if default < part.get("maximum", default + 1) else part["minimum"]
    if kind == "array":
        return [_element(part["items"])]
    if kind == "object":
        return {"umbel.dev/some": "1"} if part.get("additionalProperties") else {"some": {}}
    taken = ("9m", "https://some:1", "sha256:" + "0" * 64)
    return next(text for text in taken if re.fullmatch(part.get("pattern", ".*").strip("^$"), text))


def _element(part: dict[str, Any]) -> Any:
    if part.get("type") == "integer":
        return 1234
    if part.get("type") == "object":
        return {name: "10.9.0.0/16" if name == "cidr" else "some" for name in part.get("required", ())}
    if "enum" in part:
        return part["enum"][-1]
    return "10.9.0.0/16" if "/" in part.get("pattern", "") else "some"


BUNDLE = "kind: JoinBundle\nsilo: hospital-a\n"
SPECIAL: dict[str, Any] = {
    "backup.schedule": "@daily",
    "commonLabels": {"team": "ml"},
    "hub.kubeconfig": "clusters: []",
    "join.bundle": BUNDLE,
    "join.service.type": "NodePort",
    "site": {"policy": {"images": ["some/*"]}},
    "resources": {"limits": {"cpu": 7}},
    "affinity": {"nodeAffinity": {}},
    "tolerations": [{"key": "some"}],
    "servers.affinity": {"nodeAffinity": {}},
    "servers.namespaces": {"lab": {"serviceAccountName": "some"}},
    "servers.tolerations": [{"key": "some"}],
}
NOT_READ = {"global", "enabled"}


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_every_value_has_an_effect(chart: Path, tmp_path: Path) -> None:
    def made(values: Any, without: str = "") -> str:
        (tmp_path / "values.yaml").write_text(json.dumps(values))
        usual = [arg for arg in EVERYTHING[chart] if not without or not arg.startswith(f"--set={without}=")]
        return charts.helm(
            "template", "umbel", chart, "--namespace=umbel", *usual, f"--values={tmp_path / 'values.yaml'}"
        )

    # Much text that is the same each time.
    quick = {"crds": {"enabled": False}} if chart == charts.HUB else {}
    usual, dead = {False: made({}), True: made(quick)}, set()
    for path, part in chartdoc.leaves(json.loads((chart / "values.schema.json").read_text())):
        if path.startswith("alerts.") and path != "alerts.runbooks":
            continue  # tests/monitoring/test_rules.py has them
        if path.startswith(("entrance.", "outlet.", "networkPolicy.proxyPort")):
            continue  # they depend on other values, and test_entrance.py and test_teams.py have them
        said = part["type"] == "boolean" and f"--set={path}=true" in EVERYTHING[chart]
        whole: Any = False if said else SPECIAL.get(path, _another(part))
        for name in reversed(path.split(".")):
            whole = {name: whole}
        fast = not path.startswith("crds.")
        without = "hub.existingSecret" if path in ("hub.kubeconfig", "join.bundle", "join.existingSecret") else path
        if made({**(quick if fast else {}), **whole}, without) == usual[fast]:
            dead.add(path)
    assert dead == NOT_READ


def test_the_operator_reads_what_the_chart_says_of_traces() -> None:
    """Its own command takes the arguments, and understands them as they were meant."""
    more = {"headersSecret": "keys", "namespace": "watching", "cidrs": ["10.9.0.0/16"], "ports": [4317, 4318]}
    given = {"endpoint": "http://collector:4318", **more}
    found = rendered_arguments(f"--set-json=tracing={json.dumps(given)}")
    words = [word for word in found if word.startswith("--traces")]
    read: list[TracingSettings | None] = []

    @click.command()
    @hub_traces_option.options
    def command(**traces: Any) -> None:
        read.append(hub_traces_option.read(**traces))

    command.main(words, standalone_mode=False)
    assert read == [TracingSettings("http://collector:4318", "keys", "watching", ("10.9.0.0/16",), (4317, 4318))]
    assert not [word for word in rendered_arguments() if word.startswith("--traces")]


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_the_log_level_changes_only_one_argument(chart: Path) -> None:
    """So no pod restarts but that of the operator or the agent."""
    with_outlet = "site.silo=a,join.existingSecret=bundle,outlet.enabled=true"
    values = "entrance.url=https://hub.example.org" if chart == charts.HUB else with_outlet
    usual = ("template", "umbel", chart, f"--set={values}")
    debug = charts.helm(*usual, "--set=logLevel=debug")
    assert debug.count("\nkind: Deployment\n") == 2
    assert debug.count("--log-level") == 1
    assert debug.replace("            - --log-level=debug\n", "") == charts.helm(*usual)


def rendered_arguments(*args: str) -> list[str]:
    (found,) = (obj for obj in charts.rendered(charts.HUB, *args) if obj["kind"] == "Deployment")
    (container,) = found["spec"]["template"]["spec"]["containers"]
    return list(container["args"])


def test_the_site_file_is_what_was_written_and_nothing_else() -> None:
    """A policy that lets jobs run unasked has to be written out; a default of the chart would look like that."""
    (found,) = (obj for obj in charts.rendered(charts.SILO, *SITE) if obj["kind"] == "ConfigMap")
    assert yaml.safe_load(found["data"]["site.yaml"]) == {"silo": "hospital-a"}


WHOLE = {
    "silo": "hospital-a",
    "policy": {
        "approval": "Auto",
        "images": ["a/*"],
        "requireDigest": False,
        "clients": ["*"],
        "namespaces": ["*"],
        "jobs": [],
    },
    "datasets": {"ct": {"volumeClaim": "scans", "subPath": "2026"}, "empty": {}},
    "pods": {"env": {"A": "1"}, "tolerations": [{"key": "gpu", "tolerationSeconds": 30}], "ceilings": {"cpu": "4"}},
    "state": {"size": "2Gi", "storageClassName": "fast"},
    "network": {"egress": [{"cidr": "10.1.0.0/16", "ports": [443]}]},
}


def test_the_agent_accepts_a_site_file_that_the_schema_accepts(tmp_path: Path) -> None:
    (tmp_path / "values.yaml").write_text(json.dumps({"site": WHOLE}))
    made = charts.rendered(charts.SILO, f"--values={tmp_path / 'values.yaml'}", "--set=hub.existingSecret=x")
    (found,) = (obj for obj in made if obj["kind"] == "ConfigMap")
    written = yaml.safe_load(found["data"]["site.yaml"])
    assert written == WHOLE
    parse(written)


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_the_default_cpu_limit_is_never_below_the_request(chart: Path) -> None:
    for request, limit in (("900m", "1"), ("1500m", "1500m")):
        values = (*EVERYTHING[chart], f"--set=resources.requests.cpu={request}")
        (made,) = charts.rendered(chart, "--show-only=templates/deployment.yaml", *values)
        assert made["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"] == limit


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_the_default_memory_limit_is_never_below_the_request(chart: Path) -> None:
    def limit(*resources: str) -> Any:
        values = (*EVERYTHING[chart], *(f"--set=resources.{one}" for one in resources))
        (made,) = charts.rendered(chart, "--show-only=templates/deployment.yaml", *values)
        return made["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"]

    for request in ("1Gi", "0.6G", 600_000_000):
        assert limit(f"requests.memory={request}") == request
    assert limit("requests.memory=260M") == limit(), "256Mi are 268M"
    assert limit("requests.memory=1000Mi", "limits.memory=1Gi") == "1Gi"


def test_text_in_a_site_file_stays_text(tmp_path: Path) -> None:
    """Helm would write these without quotes, and other readers of YAML take them for something else."""
    env = {"TIME": "2026-01-01T10:00:00", "ID": "123e4567", "SIGN": "=", "MERGE": "<<", "LINES": "é\n  b\n"}
    (tmp_path / "values.yaml").write_text(json.dumps({"site": {"pods": {"env": env}}}))
    made = charts.rendered(charts.SILO, f"--values={tmp_path / 'values.yaml'}", *SITE)
    (found,) = (obj for obj in made if obj["kind"] == "ConfigMap")
    (tmp_path / "site.yaml").write_text(found["data"]["site.yaml"], "utf-8")
    assert load(tmp_path / "site.yaml").pods.env == env


def test_the_variables_of_a_site_file_keep_their_released_order() -> None:
    """In another order they would make another pod, and an upgrade would restart the clients."""
    released = ["A9", "A10", "HTTP_PROXY", "HTTPS_PROXY"]
    made = charts.rendered(charts.SILO, *SITE, *(f"--set=site.pods.env.{name}=x" for name in sorted(released)))
    (found,) = (obj for obj in made if obj["kind"] == "ConfigMap")
    assert list(yaml.safe_load(found["data"]["site.yaml"])["pods"]["env"]) == released


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_names_that_look_like_numbers_or_booleans_stay_text(chart: Path) -> None:
    names = "--set-string=serviceAccount.name=4711,priorityClassName=4711,env.NO=a"
    text = json.dumps(charts.rendered(chart, *EVERYTHING[chart], names, release="4711", namespace="4711"))
    assert '"namespace": "4711"' in text
    assert '"name": "NO"' in text
    assert re.findall(r'"[^"]+": 4711', text) == []


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_a_version_with_build_metadata_gives_a_valid_label(chart: Path, tmp_path: Path) -> None:
    """Flux appends a commit or a digest to the version. A label has no plus sign, and at most 63 characters."""
    charts.helm("package", chart, f"--version=1.2.3+{'a.' * 32}a", f"--destination={tmp_path}")
    (package,) = tmp_path.glob("*.tgz")
    (made,) = charts.rendered(package, "--show-only=templates/deployment.yaml", *EVERYTHING[chart])
    assert re.fullmatch(r"umbel[-\w.]{,57}a", made["metadata"]["labels"]["helm.sh/chart"])


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_a_parent_chart_can_switch_the_chart_on_and_off(chart: Path, tmp_path: Path) -> None:
    shutil.copytree(chart, tmp_path / "charts" / chart.name)
    dependency = {"name": chart.name, "version": "*", "condition": f"{chart.name}.enabled"}
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    values = [value.replace("--set=", f"--set={chart.name}.") for value in EVERYTHING[chart]]
    made = charts.rendered(tmp_path, *values, f"--set={chart.name}.enabled=true")
    assert "Deployment" in {obj["kind"] for obj in made}
    assert charts.rendered(tmp_path, f"--set={chart.name}.enabled=false") == []


def test_the_uninstall_hook_selects_the_agents_pods() -> None:
    made = {obj["kind"]: obj for obj in charts.rendered(charts.SILO, *SITE)}
    labels = made["Deployment"]["spec"]["selector"]["matchLabels"]
    (hook,) = made["Job"]["spec"]["template"]["spec"]["containers"]
    assert "--pods=" + ",".join(f"{name}={value}" for name, value in labels.items()) in hook["args"]
