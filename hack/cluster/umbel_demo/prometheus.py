"""The demo's Prometheus. It scrapes operator, entrance, agents and servers, and evaluates the chart's alerts.

Debian's Prometheus cannot ask Kubernetes for its targets. So it finds the pods by the DNS names of headless Services.
"""

import hashlib
import json
from urllib.parse import urlencode

from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from .jobs import KINDS, name_of
from .ownership import HUB, JOBS, SILOS
from .publishing import Images
from .target import Kubernetes, Object, Registry, new_object, restricted_pod
from .waiting import rolled_out, wait

NAME, PORT = "prometheus", 9090
# The demo's jobs last only seconds, and their data is public. docs/hub/monitoring.md advises 15 s or more.
INTERVAL = "5s"
# For each of Prometheus's jobs: the namespaces of the pods, their labels, and the port of their metrics.
TARGETS = {
    "umbel-operator": ([HUB], {"app.kubernetes.io/name": "umbel-operator"}, 8080),
    "umbel-entrance": ([HUB], {"app.kubernetes.io/name": "umbel-entrance"}, 8080),
    "umbel-agent": (list(SILOS.values()), {"app.kubernetes.io/name": "umbel-agent"}, 8080),
    "umbel-server": ([JOBS], {"umbel.dev/component": "server"}, 9090),
}


def install(kube: Kubernetes, registry: Registry, images: Images) -> None:
    files = {"prometheus.yml": json.dumps(_settings()), "rules.yml": json.dumps(_alerts())}
    command = ["prometheus", "--config.file=/settings/prometheus.yml", "--storage.tsdb.path=/series"]
    probe = {"httpGet": {"path": "/-/ready", "port": PORT}, "periodSeconds": 2}
    container = {"name": NAME, "image": images["prometheus"], "command": command, "readinessProbe": probe}
    volumes: dict[str, Object] = {"settings": {"configMap": {"name": NAME}}, "series": {"emptyDir": {}}}
    labels = {"app.kubernetes.io/name": NAME}
    checksum = {"checksum/settings": hashlib.sha256(json.dumps(files).encode()).hexdigest()}  # a change restarts it
    pod = {
        "metadata": {"labels": labels, "annotations": checksum},
        "spec": restricted_pod(registry, container, volumes),
    }
    kube.apply(
        *(
            new_object("v1", "Service", f"{job}-pods", namespace, spec={"clusterIP": "None", "selector": selector})
            for job, (namespaces, selector, _) in TARGETS.items()
            for namespace in namespaces
        ),
        new_object("v1", "ConfigMap", NAME, JOBS, data=files),
        new_object("v1", "Service", NAME, JOBS, spec={"selector": labels, "ports": [{"port": PORT}]}),
        new_object("apps/v1", "Deployment", NAME, JOBS, spec={"selector": {"matchLabels": labels}, "template": pod}),
    )


def wait_until_ready(kube: Kubernetes) -> None:
    wait(kube, "Prometheus", lambda: rolled_out(kube, JOBS, NAME))


def wait_until_scraped(kube: Kubernetes) -> None:
    """Returns when Prometheus has heard from all agents, and from the operator that both jobs are Complete."""
    names = "|".join(map(name_of, KINDS))
    complete = f'fl_federatedjob_status_phase{{phase="Complete", fl_namespace="{JOBS}", fl_job=~"{names}"}} == 1'
    agents = 'up{job="umbel-agent"} == 1'
    wait(kube, "a scrape", lambda: _series(kube, complete) >= len(KINDS) and _series(kube, agents) >= len(SILOS))


def address(kube: Kubernetes) -> str:
    """Returns the address of Prometheus inside the cluster."""
    (service,) = kube.get("service", NAME, f"--namespace={JOBS}")
    return str(service["spec"]["clusterIP"])


def _series(kube: Kubernetes, query: str) -> int:
    """Returns the number of series that match. It is 0 while the API server does not reach Prometheus."""
    path = f"/api/v1/namespaces/{JOBS}/services/{NAME}:{PORT}/proxy/api/v1/query?{urlencode({'query': query})}"
    try:
        return len(json.loads(kube.kubectl("get", f"--raw={path}"))["data"]["result"])
    except ClusterError:
        return 0


def _settings() -> Object:
    scraped = []
    for job, (namespaces, _, port) in TARGETS.items():
        names = [f"{job}-pods.{namespace}.svc" for namespace in namespaces]
        discovery = {"names": names, "type": "A", "port": port, "refresh_interval": INTERVAL}
        namespace = {"source_labels": ["__meta_dns_name"], "regex": r"[^.]+\.([^.]+)\..*", "target_label": "namespace"}
        scraped.append({"job_name": job, "dns_sd_configs": [discovery], "relabel_configs": [namespace]})
    return {"global": {"scrape_interval": INTERVAL}, "rule_files": ["rules.yml"], "scrape_configs": scraped}


def _alerts() -> Object:
    (rule,) = charts.rendered(charts.HUB, "--set=prometheusRule.enabled=true", "-stemplates/prometheusrule.yaml")
    return dict(rule["spec"])
