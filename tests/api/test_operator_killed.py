"""The operator is killed at each kind of write in one job's life, and in the end the job is the same as an undisturbed
one. Every single write is tested in memory, by `tests/unit/operator/invariants/test_killed.py`. A read changes nothing:
an operator that is killed at a read leaves the same state as one that is killed after the write before it. So only one
read of each kind is tried. There is no node, so the job's server is simulated (`played.py`).
"""

import json
import re
from collections.abc import Callable
from typing import Any

import pytest
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL

from umbel.wire.pki import new_request
from umbel_operator.api import names

from .operator_process import COLLECTED, Operator, clients, install, made, manifest, status, until
from .played import DEFAULT, playing
from .proxy import Cut, Proxy

pytestmark = pytest.mark.api

SILOS = ["one", "two", "three"]
JOBS = f"{UMBEL}/namespaces/default/federatedjobs"
WRITE = re.compile(r"(POST|PATCH|DELETE) \S+/namespaces/(?!umbel-system/)[^/]+/(?!leases)(\w+)(?:/[^/?]+(/status)?)?")


def test_killed_at_each_kind_of_write_of_a_jobs_life(api: Api, proxy: Proxy, operator: Operator) -> None:
    """The operator is killed alternately before the API server receives the write, and after it was carried out."""
    install(api, SILOS)
    operator.start()
    undisturbed = _life(api, operator, "job")
    kinds = {kind for call in proxy.calls if (kind := _kind(call))}
    assert kinds >= {"POST secrets", "PATCH statefulsets", "PATCH federatedjobs/status", "DELETE federatedclients"}
    cuts = {
        kind: Cut(lambda call, _, of=kind: _kind(call) == of, operator.kill, before=bool(number % 2))
        for number, kind in enumerate(sorted(kinds))
    }
    proxy.reset(*cuts.values())
    assert _life(api, operator, "job") == undisturbed, f"killed at {[cut.met for cut in cuts.values()]}"
    assert not [kind for kind, cut in cuts.items() if not cut.met], "every kind was written"


def _kind(call: str) -> str:
    """Returns method, resource and subresource of a write to an object of the job, and "" for all other calls."""
    write = WRITE.match(call)
    return f"{write[1]} {write[2]}{write[3] or ''}" if write else ""


READS = {
    "an object": r"GET .*/statefulsets/job-server$",
    "the jobs": r"GET .*/federatedjobs\b",
    "a watch": r"GET .*/federatedclients\?watch=",
    "the clients of a deleted job": r"GET .*/federatedclients\?.*umbel.dev/job-uid(=|%3D)",
}


def test_killed_at_reads_and_after_a_call_to_the_server(api: Api, proxy: Proxy, operator: Operator) -> None:
    install(api, SILOS)
    operator.start()
    killed: list[bool] = []
    undisturbed = _life(api, operator, "job", told=lambda: (operator.kill(), killed.append(True))[1])
    assert killed
    cuts = {
        what: Cut(lambda call, _, asks=asks: re.match(asks, call) is not None, operator.kill)
        for what, asks in READS.items()
    }
    operator.kill()  # the next one lists and watches anew
    proxy.reset(*cuts.values())
    assert _life(api, operator, "job") == undisturbed, f"killed at {[cut.met for cut in cuts.values()]}"
    assert not [what for what, cut in cuts.items() if not cut.met], "all of them were read"


def _life(api: Api, operator: Operator, name: str, told: Callable[[], None] = lambda: None) -> dict[str, Any]:
    """Plays a job's life: it trains for a round, is suspended, resumed, completed and deleted. Returns the objects
    while it trained, and its last status. ``told``: called when the server knows its members."""
    keep_alive = lambda: operator.runs or operator.start()  # noqa: E731
    starts = lambda: operator.starts  # noqa: E731 - each operator has the whole time

    def comes(true: Callable[[], Any], what: str) -> None:
        until(lambda: (keep_alive(), true())[1], what, told=lambda: _story(api, operator, name), anew=starts)

    api.kubectl("apply", "-f", "-", input=json.dumps(manifest(name, SILOS)))

    def settled() -> dict[str, Any] | None:
        keep_alive()
        found = made(api, name)
        for key, obj in found.items():
            if key.startswith("FederatedClient") and not obj.get("status", {}).get("certificateRequest"):
                _ask(api, obj)
        certain = [obj for key, obj in found.items() if key.startswith("FederatedClient")]
        whole = len(found) == 8 + len(SILOS) and all(c["spec"].get("certificate") for c in certain)
        return found if whole and _reason(status(api, name)) == "Starting" else None

    height = until(settled, f"{name} made", told=lambda: _story(api, operator, name), anew=starts)
    with playing(api, name, epoch=1, rounds=0, silos=len(SILOS)) as server:
        server.told = told
        comes(lambda: _reason(status(api, name)) == "Training", "training")
        comes(lambda: (server.members, server.total) == (frozenset(SILOS), 5), "the members told")
        server.commits()
        comes(lambda: status(api, name)["round"]["number"] == 1, "a round")
        _suspend(api, name, True)
        comes(lambda: api.client.find(f"/api/v1/namespaces/default/pods/{name}-server-0") is None, "its pod gone")
    comes(lambda: _reason(status(api, name)) == "Suspended", "suspended")
    comes(lambda: all(_desired(o) == "Suspended" for o in clients(api, name)), "told to the silos")
    _suspend(api, name, False)
    comes(lambda: all(_desired(o) == "Running" for o in clients(api, name)), "resumed")
    with playing(api, name, epoch=2, rounds=1, silos=len(SILOS), pod=comes) as server:
        server.commits()
        comes(lambda: status(api, name)["round"]["number"] == 2, "another round")
        server.completes()
        comes(lambda: _reason(status(api, name)) == "Complete", "complete")
        server.ends()
    comes(lambda: all(_desired(o) == "Finished" for o in clients(api, name)), "the silos told of the end")
    comes(lambda: _volume(api, name).get(names.MODEL), "its model written on the volume")
    # The condition is False earlier, as soon as the server stops answering.
    comes(lambda: _condition(status(api, name), "ServerReady")["reason"] == "Ended", "its server known to have gone")
    end = _told(status(api, name))
    assert api.client.status("DELETE", f"{JOBS}/{name}") == 200
    comes(lambda: _job(api, name) is None, "deleted")
    collected = lambda: all(key.startswith("PersistentVolumeClaim") for key in made(api, name))  # noqa: E731
    until(collected, "nothing left", COLLECTED, told=lambda: _story(api, operator, name))
    for volume in made(api, name).values():
        api.client.status("DELETE", f"{DEFAULT}/persistentvolumeclaims/{volume['metadata']['name']}")
    return {**{_plain(key): _asked(obj) for key, obj in height.items()}, "end": end}


def _story(api: Api, operator: Operator, name: str) -> str:
    job = api.kubectl("get", "fj", name, "-o", "yaml", "--ignore-not-found")
    return "\n".join((*made(api, name), job, operator.log()[-2000:]))


def _ask(api: Api, client: dict[str, Any]) -> None:
    """Requests a certificate, as the silo's agent does."""
    request, _ = new_request()
    body = {"status": {"certificateRequest": request.decode(), "conditions": []}}
    meta = client["metadata"]
    path = f"{UMBEL}/namespaces/{meta['namespace']}/federatedclients/{meta['name']}/status"
    assert api.client.status("PATCH", path, body) == 200


def _suspend(api: Api, name: str, on: bool) -> None:
    assert api.client.status("PATCH", f"{JOBS}/{name}", {"spec": {"suspend": on}}) == 200


def _desired(client: dict[str, Any]) -> str:
    return str(client["spec"]["desiredState"])


def _job(api: Api, name: str) -> dict[str, Any] | None:
    return api.client.find(f"{JOBS}/{name}")


def _volume(api: Api, name: str) -> dict[str, str]:
    """Returns the annotations of the model volume."""
    (volume,) = api.client.listed("/api/v1/persistentvolumeclaims", f"umbel.dev/job={name}")
    return dict(volume["metadata"].get("annotations") or {})


def _told(status: dict[str, Any]) -> dict[str, Any]:
    """Returns the status without times and the volume's name."""
    conditions = sorted((c["type"], c["status"], c["reason"]) for c in status["conditions"])
    model = {key: value for key, value in status["model"].items() if key != "volume"}
    return {"conditions": conditions, "model": model, **{key: status[key] for key in ("round", "silos", "history")}}


def _reason(status: dict[str, Any]) -> str:
    return str(_condition(status, "Progressing").get("reason", ""))


def _condition(status: dict[str, Any], type_: str) -> dict[str, Any]:
    return next((c for c in status.get("conditions", ()) if c["type"] == type_), {})


def _plain(key: str) -> str:
    """Replaces the job's uid in the model volume's name."""
    return key.split("-model-")[0]


def _asked(obj: dict[str, Any]) -> Any:
    """Returns the objects without keys, certificates, addresses and uids."""
    if obj["kind"] == "Secret":
        return sorted(obj["data"])
    if obj["kind"] == "FederatedClient":
        return {key: value for key, value in obj["spec"].items() if key not in ("certificate", "job", "server")}
    if obj["kind"] == "Service":
        return obj["spec"]["ports"]
    if obj["kind"] == "StatefulSet":
        return obj["spec"]["replicas"]
    return obj["kind"]


def test_failed_requests_are_repeated(api: Api, proxy: Proxy, operator: Operator) -> None:
    install(api, SILOS)
    operator.start()
    proxy.answers += [("statefulsets", 409), ("federatedclients", 429), ("configmaps", 500), ("status", 410)]
    assert _life(api, operator, "troubled")
    assert not proxy.answers, "each was met"


def test_a_restart_of_the_api_server(api: Api, proxy: Proxy, operator: Operator) -> None:
    install(api, SILOS)
    operator.start()
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("restarted", SILOS)))
    until(lambda: made(api, "restarted"), "begun")
    api.restart_apiserver()
    until(lambda: len(clients(api, "restarted")) == 3, "made")
    api.kubectl("delete", "fj", "restarted", "--timeout=60s")
    assert operator.runs, operator.log()


def test_interrupted_and_outdated_watches_miss_nothing(api: Api, proxy: Proxy, operator: Operator) -> None:
    """Every change is made while no watch is open. Certificates, suspension and deletion are noticed nevertheless."""
    install(api, SILOS)
    operator.start()
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("unwatched", SILOS)))
    until(lambda: len(clients(api, "unwatched")) == 3, "made")

    proxy.too_old = until(proxy.cut_watches, "watches")
    for client in clients(api, "unwatched"):
        _ask(api, client)
    until(lambda: all(c["spec"].get("certificate") for c in clients(api, "unwatched")), "signed", told=operator.log)
    until(lambda: proxy.too_old == 0, "the other watches have come back too", told=operator.log)

    until(proxy.cut_watches, "watches again")
    api.kubectl("patch", "fj", "unwatched", "--type=merge", "-p", '{"spec":{"suspend":true}}')
    until(lambda: all(_desired(o) == "Suspended" for o in clients(api, "unwatched")), "suspended")

    until(proxy.cut_watches, "watches again")
    api.kubectl("delete", "fj", "unwatched", "--timeout=60s")
    assert operator.runs, operator.log()


def test_one_answer_401_does_not_end_the_operator(api: Api, proxy: Proxy, operator: Operator) -> None:
    """kopf gives up after it, and is started again in the same process."""
    install(api, SILOS)
    proxy.not_let_in = "/federatedjobs"
    operator.start()
    until(lambda: not proxy.not_let_in, "answered 401", told=operator.log)
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("let-in", SILOS)))
    until(lambda: len(clients(api, "let-in")) == 3, "made", told=operator.log)
    assert operator.runs, operator.log()
    api.kubectl("delete", "fj", "let-in", "--timeout=60s")


def test_a_job_beside_the_operator_runs_without_a_finalizer(api: Api, proxy: Proxy, operator: Operator) -> None:
    """One would block the deletion of that namespace, which takes the operator with it."""
    install(api, SILOS)
    operator.start()
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("beside", SILOS, "umbel-system")))
    until(lambda: len(clients(api, "beside")) == 3, "made", told=operator.log)
    assert not api.kubectl("get", "fj", "beside", "-n", "umbel-system", "-o", "jsonpath={.metadata.finalizers}")
    api.kubectl("delete", "fj", "beside", "-n", "umbel-system", "--timeout=60s")
    until(lambda: not clients(api, "beside"), "removed", told=operator.log)


def test_objects_of_an_earlier_job_are_replaced(api: Api, proxy: Proxy, operator: Operator) -> None:
    """The earlier job was deleted while no hub ran, and its finalizer removed, as by an uninstallation."""
    install(api, SILOS)
    operator.start()
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("again", SILOS)))
    until(lambda: len(clients(api, "again")) == 3, "made")
    operator.kill()
    api.kubectl("delete", "fj", "again", "--wait=false")
    api.kubectl("patch", "fj", "again", "--type=json", "-p", '[{"op":"remove","path":"/metadata/finalizers"}]')
    until(lambda: _job(api, "again") is None, "gone")
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("again", SILOS)))
    uid = api.kubectl("get", "fj", "again", "-o", "jsonpath={.metadata.uid}")
    operator.start()
    ours = lambda: [c for c in clients(api, "again") if c["spec"]["job"]["uid"] == uid]  # noqa: E731
    until(lambda: len(ours()) == 3, "made anew", told=operator.log)
    api.kubectl("delete", "fj", "again", "--timeout=60s")


def test_changes_while_no_operator_ran_are_corrected(api: Api, proxy: Proxy, operator: Operator) -> None:
    install(api, SILOS)
    operator.start()
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("changed", SILOS)))
    until(lambda: len(clients(api, "changed")) == 3, "made")
    for client in clients(api, "changed"):
        _ask(api, client)
    until(lambda: all(c["spec"].get("certificate") for c in clients(api, "changed")), "signed", told=operator.log)
    until(lambda: _reason(status(api, "changed")) == "Starting", "starting")
    before = {key: _asked(obj) for key, obj in made(api, "changed").items()}
    operator.kill()

    client = clients(api, "changed")[0]["metadata"]
    edit = ("patch", "fc", client["name"], "-n", client["namespace"], "--type=merge", "-p")
    api.kubectl(*edit, '{"spec":{"desiredState":"Suspended"}}')
    api.kubectl("patch", "sts", "changed-server", "--type=merge", "-p", '{"spec":{"replicas":0}}')
    proxy.reset()
    operator.start()
    until(lambda: {key: _asked(obj) for key, obj in made(api, "changed").items()} == before, "put right")
    # On a slow machine the silos' agents, which do not run here, may be given up meanwhile. That changes the
    # status, and an Event announces it.
    elsewhere = ("/federatedjobs/", "/silos/", "/events")
    patched = [call.split("/")[-1] for call in proxy.calls if not any(kind in call for kind in elsewhere)]
    assert sorted(patched) == sorted([client["name"], "changed-server"])
    api.kubectl("delete", "fj", "changed", "--timeout=60s")
