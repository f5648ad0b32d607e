"""The server's StatefulSet: one replica with the job's image, within Pod Security `restricted`."""

import copy

from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.job import FederatedJob
from umbel.manifest.fields.kubernetes import FIRST_PORT, SERVER_MEMORY
from umbel.manifest.migration import has_rules_of
from umbel.wire.pki import operator_id
from umbel_operator.api import names, pod_security
from umbel_operator.api.quantity import larger, smaller
from umbel_operator.hub.manifests import tracing
from umbel_operator.hub.manifests.common import SERVER, JobIdentity, Object, meta
from umbel_operator.hub.settings import HubSettings

FEDERATION = FIRST_PORT
ADMIN = 9443
PLAIN = 9090
STOP_SECONDS = 30  # whatever the round's timeout: a server that stops does not wait for its open round
NODE_SECONDS = 300  # the pod stays on a silent node for this long; its replacement could not start any sooner
EARLIER_NODE_SECONDS = 30  # that of a job that began before 0.11, whose server a change would restart

# Every container needs limits. These apply where the job does not set its own.
DEFAULT_RESOURCES: Object = {
    "requests": {"cpu": "100m", "memory": "256Mi"},
    "limits": {"cpu": "2", "memory": SERVER_MEMORY},
}
# An update must not stay in memory after it was added to the sum. So freed memory is overwritten at once.
MEMORY = {
    "MALLOC_PERTURB_": "85",
    "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0",
    "PYTHONMALLOC": "malloc",
    "MALLOC_ARENA_MAX": "2",
}
# With one thread the initial model is the same on every node, whatever its number of cores.
ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")


def stateful_set(job: JobIdentity, spec: FederatedJob, settings: HubSettings, replicas: int) -> Object:
    labels = {**settings.servers.pod_labels, **job.labels, names.COMPONENT: SERVER}
    metadata: Object = {"labels": labels}
    if settings.servers.pod_annotations:
        metadata["annotations"] = dict(settings.servers.pod_annotations)
    return {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": meta(job, names.server(job.name)),
        "spec": {
            "replicas": replicas,
            "serviceName": names.admin(job.name),
            "podManagementPolicy": "Parallel",  # a pod that never became ready must not block its own replacement
            "selector": {"matchLabels": dict(job.pod_labels)},
            "template": pod_security.template(
                metadata, _pod(job, spec, settings), fixed_user=settings.servers.fixed_user
            ),
        },
    }


def with_earlier_job(made: Object, name: str, uid: str) -> Object:
    """Lets the server of a StatefulSet read the model volume of the job that it continues."""
    made = copy.deepcopy(made)
    pod = made["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    pod["volumes"].append({"name": "earlier", "persistentVolumeClaim": {"claimName": names.model_volume(name, uid)}})
    container["volumeMounts"].append({"name": "earlier", "mountPath": "/earlier", "readOnly": True})
    container["env"] += [{"name": k, "value": v} for k, v in ((STATE_VARIABLE, "/earlier/job"), (JOB_VARIABLE, uid))]
    return made


def beside_earlier_server(made: Object, uid: str) -> Object:
    """Makes a server prefer the node of the job that it continues. The server of a pool keeps its volume attached there
    throughout its handover."""
    made = copy.deepcopy(made)
    term = {
        "labelSelector": {"matchLabels": {names.JOB_UID: uid, names.COMPONENT: SERVER}},
        "topologyKey": "kubernetes.io/hostname",
    }
    affinity = made["spec"]["template"]["spec"].setdefault("affinity", {}).setdefault("podAffinity", {})
    preferred = affinity.setdefault("preferredDuringSchedulingIgnoredDuringExecution", [])
    preferred.append({"weight": 100, "podAffinityTerm": term})
    return made


def _pod(job: JobIdentity, manifest: FederatedJob, settings: HubSettings) -> Object:
    server = manifest.spec.server
    node_seconds = NODE_SECONDS if has_rules_of(manifest, "0.11") else EARLIER_NODE_SECONDS
    pod: Object = {
        "serviceAccountName": settings.servers.in_namespace(job.namespace).service_account or names.server(job.name),
        "terminationGracePeriodSeconds": STOP_SECONDS,
        "tolerations": [
            {"key": f"node.kubernetes.io/{state}", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": s}
            for state, s in (("not-ready", node_seconds), ("unreachable", node_seconds))
        ],
        "containers": [_container(job, manifest, settings)],
        "volumes": [
            {"name": "model", "persistentVolumeClaim": {"claimName": names.model_volume(job.name, job.uid)}},
            {"name": "job", "configMap": {"name": names.server(job.name)}},
            {"name": "tls", "secret": {"secretName": names.server_tls(job.name), "defaultMode": 0o440}},
            {"name": "tmp", "emptyDir": {}},
        ],
    }
    if server.image_pull_secrets:
        pod["imagePullSecrets"] = [{"name": secret.name} for secret in server.image_pull_secrets]
    placement = settings.servers.placement
    return {**pod, **placement, "tolerations": [*pod["tolerations"], *placement.get("tolerations", ())]}


def _container(job: JobIdentity, manifest: FederatedJob, settings: HubSettings) -> Object:
    spec = manifest.spec
    container: Object = {
        "name": SERVER,
        "image": spec.app.image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["umbel", "server"],
        "args": [
            *("--job", "/etc/umbel/job.json"),
            *("--state", "/state/job"),  # a folder of its own, because the volume's root may hold lost+found
            *("--uid", job.uid),
            *("--listen", ",".join(f"{scheme}://0.0.0.0:{port}" for scheme, port in spec.server.ports.items())),
            *("--admin", f"0.0.0.0:{ADMIN}"),
            *("--http", f"0.0.0.0:{PLAIN}"),
            *("--tls", "/run/umbel/tls"),
            *("--trust-domain", settings.trust_domain),
            *("--operator", operator_id(settings.trust_domain)),
        ],
        "env": [
            *({"name": k, "value": v} for k, v in {"HOME": "/tmp", **ONE_THREAD, **MEMORY}.items()),
            *tracing.environment(settings.tracing),
        ],
        "ports": [
            *({"name": scheme, "containerPort": port} for scheme, port in spec.server.ports.items()),
            {"name": "admin", "containerPort": ADMIN},
            {"name": "metrics", "containerPort": PLAIN},
        ],
        # The pod is ready while it runs, since a Service has no other one to choose. Asking the server would give a
        # Warning event whenever it starts or stops, and some clusters admit no pod without this probe.
        "readinessProbe": {"exec": {"command": ["true"]}, "periodSeconds": 60, "timeoutSeconds": 30},
        "livenessProbe": {
            "httpGet": {"path": "/healthz", "port": PLAIN},
            # Reading the model may take that long. With the spool, a checkpoint can have hundreds of gigabytes.
            "initialDelaySeconds": 7200 if spec.server.spool else 600,
            "periodSeconds": 20,
            "timeoutSeconds": 10,
            "failureThreshold": 6,
        },
        "resources": _resources(spec.server.resources.model_dump(mode="json", exclude_defaults=True)),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            {"name": "model", "mountPath": "/state"},
            {"name": "job", "mountPath": "/etc/umbel", "readOnly": True},
            {"name": "tls", "mountPath": "/run/umbel/tls", "readOnly": True},
            {"name": "tmp", "mountPath": "/tmp"},
        ],
    }
    if spec.model.credentials_secret:
        container["envFrom"] = [{"secretRef": {"name": spec.model.credentials_secret}}]
    return container


def _resources(said: Object) -> Object:
    """Returns the job's resources, with defaults for those that it leaves open. A default limit is never below a
    request, and a default request never above a limit, because the API server would refuse the pod."""
    requests = said.get("requests", {})
    limits = said.get("limits", {})
    devices = {name: value for name, value in requests.items() if "/" in name}  # a limit must equal its request
    raised = {name: larger(value, requests.get(name)) for name, value in DEFAULT_RESOURCES["limits"].items()}
    limits = {**raised, **devices, **limits}
    lowered = {name: smaller(value, limits[name]) for name, value in DEFAULT_RESOURCES["requests"].items()}
    return {"requests": {**lowered, **requests}, "limits": limits}
