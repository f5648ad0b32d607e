"""What the tests of the CustomResourceDefinitions have in common."""

import functools
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from api.resource_writer import Answer
from api.specs import put
from manifests import job_manifest, silo_entries
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from umbel.job import FederatedJob, JobError, parse, resolve
from umbel.simulation.settings import prepare

CRDS = Path(__file__).parents[2] / "crds"
ERROR_KINDS = ("Invalid value", "Forbidden", "Required value", "Unsupported value")
OLDER = r'(?<=: )"(object|array|string)": |map\[string\]interface {}'  # older versions insert the types of values too


@functools.cache
def applied(api: Api) -> Api:
    """Applies the definitions once per API server, since no test changes them."""
    api.kubectl("apply", "--server-side", "--force-conflicts", "-f", str(CRDS))
    api.await_definitions("-f", str(CRDS))
    for seconds_left in range(30, -1, -1):  # names and documentation are there a little later
        try:
            for name in ("fj", "fc", "silo"):
                api.kubectl("explain", f"{name}.spec")
            break
        except ClusterError:
            if not seconds_left:
                raise
            time.sleep(1)
    return api


def job(name: str = "digits", **fields: Any) -> dict[str, Any]:
    """Returns a valid job whose fields are set by path: ``rounds__quorum=3``."""
    silos = silo_entries((f"silo-{n}" for n in range(1, 6)), "d")
    spec: dict[str, Any] = {"app": {"image": "a", "client": "a:b"}, "seed": None, "silos": silos}
    for path, value in fields.items():
        put(spec, tuple(path.split("__")), value)
    return job_manifest(name, spec)


def words(answer: Answer) -> list[str]:
    """Returns field and message as the runtime writes them, without the type of fault that Kubernetes inserts."""
    lines = answer.causes
    for sort in ERROR_KINDS:
        lines = [line.replace(f": {sort}: ", ": ", 1) for line in lines]
    lines = [re.sub(OLDER, "", line) for line in lines]
    lines = [re.sub(r"^spec[\w.]*: (?=spec\.\S+: )", "", line) for line in lines]  # a message with an entry's path
    return sorted(re.sub(r"\[([a-z]\w*)\]", r".\1", line) for line in lines)


def refusals(data: dict[str, Any], check: Callable[[FederatedJob], object] = resolve) -> list[str]:
    """Returns the lines with which `umbel run` refuses a manifest."""
    try:
        check(parse(data))
    except JobError as error:
        return sorted(str(error).splitlines())
    return []


def hold_same_words(data: dict[str, Any], answer: Answer) -> None:
    """The API server names every fault of a field, and the runtime the first. A simulation can do more than real silos,
    and needs a population in place of a selector or a pool."""
    real, cluster = refusals(data), words(answer)
    assert set(real) <= set(cluster), f"the runtime says {real}, but the API server {cluster}"
    assert {line.partition(":")[0] for line in real} == {line.partition(":")[0] for line in cluster}
    if data["spec"]["silos"]:
        assert set(refusals(data, lambda job: prepare(job, {}, {}))) <= set(real)


def empty_namespace(api: Api, name: str) -> str:
    """Creates a namespace, or empties it: the tests of a module may come in two turns on the same API server, each with
    fixtures of its own. In between, another module's operator may have left its finalizer on the first turn's jobs."""
    if api.client.find(f"/api/v1/namespaces/{name}"):
        for left in api.kubectl("get", "fj,fc", "-n", name, "-o", "name").split():
            api.kubectl("patch", left, "-n", name, "--type=merge", "-p", '{"metadata": {"finalizers": null}}')
        api.kubectl("delete", "fj,fc", "--all", "-n", name)
    else:
        api.kubectl("create", "namespace", name)
    return name
