"""Which silos take part in a job, and that none keeps a FederatedClient after it. An operator with a real API
server."""

import json
import re
import time
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL

from umbel.wire.pki import new_request
from umbel_operator.agent.loop import heartbeat
from umbel_operator.api import names

from .clocks import Clock
from .operator_process import Operator, clients, condition, install, manifest, status, until
from .proxy import Proxy

pytestmark = pytest.mark.api

JOBS = f"{UMBEL}/namespaces/default/federatedjobs"
# This request starts the operator's watch on all jobs' clients. Requests for one job's clients name its uid.
CLIENT_INDEX_CALL = re.compile(r"GET .*/federatedclients\?.*labelSelector=umbel.dev/job-uid(&|$)")
STAMP = "2027-01-15T08:00:00Z"
LUNG = {"study": "lung"}


def silo(name: str, labels: dict[str, str] | None = None, **spec: Any) -> list[dict[str, Any]]:
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": names.silo_namespace(name)}}
    meta = {"name": name, "labels": labels or {}}
    return [{"apiVersion": "umbel.dev/v1alpha1", "kind": "Silo", "metadata": meta, "spec": spec}, namespace]


def report(name: str, *datasets: str) -> dict[str, Any]:
    """Writes the report of the silo's agent."""
    return heartbeat.lease(names.silo_namespace(name), "it", "0.11.0", "process", datasets, time.time())


def apply(api: Api, *objects: dict[str, Any]) -> None:
    listed = {"apiVersion": "v1", "kind": "List", "items": objects}
    api.kubectl("apply", "--server-side", "--force-conflicts", "-f", "-", input=json.dumps(listed))


def chosen(api: Api, job: str) -> set[str]:
    return {client["spec"]["silo"] for client in clients(api, job)}


def delete(api: Api, job: str) -> None:
    assert api.client.status("DELETE", f"{JOBS}/{job}") == 200


def gone(api: Api, job: str) -> bool:
    return api.client.find(f"{JOBS}/{job}") is None


def test_the_clients_of_selected_silos_are_deleted_with_the_job(api: Api, proxy: Proxy, operator: Operator) -> None:
    """The job is deleted while no operator runs, and before the next one's watch has reported its clients."""
    install(api, [])
    elsewhere = silo("lung-elsewhere", LUNG, allowedNamespaces=["elsewhere"])
    silos = [*silo("lung-1", LUNG), *silo("lung-2", LUNG), *silo("lung-3", LUNG), *silo("lung-no-scans", LUNG)]
    apply(api, *silos, *silo("heart", {"study": "heart"}), *elsewhere)
    reported = {"lung-1": "scans", "lung-2": "scans", "lung-no-scans": "tables", "heart": "scans"}
    apply(api, *(report(name, held) for name, held in {**reported, "lung-elsewhere": "scans"}.items()))
    operator.start()
    selector = {"matchLabels": LUNG, "dataset": "scans"}
    apply(api, manifest("selected", [], siloSelector=selector, rounds={"total": 1, "quorum": 3}))
    too_few = lambda: condition(api, "selected", "Progressing").get("reason") == "TooFewSilos"  # noqa: E731
    until(too_few, "told that there are too few", told=operator.log)
    assert "matches 2 silos with that dataset; 3 are needed" in condition(api, "selected", "Progressing")["message"]
    assert not clients(api, "selected")
    apply(api, report("lung-3", "scans", "tables"))
    until(lambda: chosen(api, "selected") == {"lung-1", "lung-2", "lung-3"}, "those", told=operator.log)

    operator.kill()
    delete(api, "selected")
    with proxy.holding(lambda call: CLIENT_INDEX_CALL.match(call) is not None):
        operator.start()
        until(lambda: gone(api, "selected"), "deleted", told=operator.log)
        assert proxy.held, "the watch was there before"
        assert not clients(api, "selected")
    assert operator.runs, operator.log()


def test_a_silo_that_refuses_the_namespace_does_not_take_part(api: Api, operator: Operator) -> None:
    """The risks of the job's settings are reported once, in an Event."""
    install(api, [])
    admitted = ["admits-1", "admits-2", "admits-3"]
    strict = silo("admits-not", allowedNamespaces=["elsewhere"])
    apply(api, *(obj for name in admitted for obj in silo(name)), *strict)
    operator.start()
    apply(api, manifest("admitted", [*admitted, "admits-not"], rounds={"total": 1, "quorum": 4}))
    until(lambda: chosen(api, "admitted") == set(admitted), "clients of the others", told=operator.log)
    said = until(lambda: condition(api, "admitted", "SilosReady"), "told")
    assert (said["status"], said["reason"]) == ("False", "SomeNotReady")
    assert "admits-not: NotAdmitted (it takes no jobs of namespace default)" in said["message"]
    at_risk = condition(api, "admitted", "SettingsAtRisk")
    assert at_risk["status"] == "True"
    assert "spec.app.image: is not pinned" in at_risk["message"]
    events = until(lambda: [e for e in told(api, "admitted") if e["reason"] == "SettingsAtRisk"], "told in an Event")
    assert [(e["type"], e["message"], e["count"]) for e in events] == [("Warning", at_risk["message"], 1)]
    assert api.client.status("PATCH", f"{UMBEL}/silos/admits-not", {"spec": {"allowedNamespaces": ["default"]}}) == 200
    until(lambda: chosen(api, "admitted") == {*admitted, "admits-not"}, "admitted", told=operator.log)
    delete(api, "admitted")
    until(lambda: gone(api, "admitted") and not clients(api, "admitted"), "deleted")


def test_an_agent_may_report_less_or_more_than_the_hub_knows(api: Api, operator: Operator) -> None:
    """One Lease has no report, and each FederatedClient has only a request and one condition."""
    install(api, [])
    apply(api, *(obj for name in ("terse", "wordy", "absent") for obj in silo(name)))
    beats, wordy = report("terse"), report("wordy", "digits")
    del beats["metadata"]["annotations"]
    wordy["metadata"]["annotations"][names.AGENT_REPORT] = '{"datasets":["digits"],"version":"0.11.0","regions":[1]}'
    apply(api, beats, wordy)
    operator.start()
    apply(api, manifest("mixed", ["terse", "wordy", "absent"]))
    until(lambda: len(clients(api, "mixed")) == 3, "made", told=operator.log)
    ready = {"type": "Ready", "status": "True", "reason": "Running", "message": "", "lastTransitionTime": STAMP}
    for client in clients(api, "mixed"):
        if client["spec"]["silo"] != "absent":
            said = {"certificateRequest": new_request()[0].decode(), "conditions": [ready]}
            meta = client["metadata"]
            path = f"{UMBEL}/namespaces/{meta['namespace']}/federatedclients/{meta['name']}/status"
            assert api.client.status("PATCH", path, {"status": said}) == 200
    until(lambda: status(api, "mixed").get("silos", {}).get("ready") == 2, "both ready", told=operator.log)
    assert condition(api, "mixed", "SilosReady")["message"] == "absent: NeverSeen"
    certified = {c["spec"]["silo"] for c in clients(api, "mixed") if c["spec"].get("certificate")}
    assert certified == {"terse", "wordy"}
    shown = {name: (api.client.find(f"{UMBEL}/silos/{name}") or {})["status"] for name in ("terse", "wordy")}
    assert [found["conditions"][0]["reason"] for found in shown.values()] == ["AgentAlive", "AgentAlive"]
    assert "datasets" not in shown["terse"]
    assert (shown["wordy"]["datasets"], shown["wordy"]["agentVersion"]) == (["digits"], "0.11.0")
    delete(api, "mixed")
    until(lambda: gone(api, "mixed") and not clients(api, "mixed"), "deleted")


def test_orphaned_clients_are_deleted(api: Api, operator: Operator) -> None:
    """While no hub ran, one job was deleted and its finalizer removed, and a silo was removed from another job."""
    install(api, [])
    silos = ["swept-1", "swept-2", "swept-3", "swept-4"]
    apply(api, *(obj for name in silos for obj in silo(name)))
    operator.start()
    apply(api, *(manifest(job, silos) for job in ("swept", "kept")))
    until(lambda: len(clients(api, "swept")) == len(clients(api, "kept")) == 4, "made", told=operator.log)
    operator.kill()
    delete(api, "swept")
    api.kubectl("patch", "fj", "swept", "--type=json", "-p", '[{"op":"remove","path":"/metadata/finalizers"}]')
    until(lambda: gone(api, "swept"), "gone")
    edit(api, "kept", silos=[{"name": name, "dataset": "digits"} for name in silos[:3]])
    assert len(clients(api, "swept")) == len(clients(api, "kept")) == 4
    operator.start()
    until(lambda: not clients(api, "swept"), "swept", told=operator.log)
    until(lambda: chosen(api, "kept") == set(silos[:3]), "taken out", told=operator.log)
    delete(api, "kept")
    until(lambda: gone(api, "kept") and not clients(api, "kept"), "deleted")


def test_the_deadline_starts_anew_after_a_suspension(api: Api, operator: Operator, tmp_path: Path) -> None:
    """The server cannot be reached, so the operator ends the job after it has been silent for long enough."""
    install(api, [])
    clock = Clock(tmp_path / "clock")
    operator.environment = clock.environment
    apply(api, *(obj for name in ("late-1", "late-2", "late-3") for obj in silo(name)))
    operator.start()
    apply(api, manifest("late", ["late-1", "late-2", "late-3"]))
    until(lambda: "startTime" in status(api, "late") and len(clients(api, "late")) == 3, "begun", told=operator.log)
    began_an_hour_ago(api, "late")
    edit(api, "late", suspend=True)
    until(lambda: condition(api, "late", "Progressing").get("reason") == "Suspended", "suspended", told=operator.log)
    assert "startTime" not in status(api, "late")
    edit(api, "late", suspend=False, activeDeadlineSeconds=1800)
    until(lambda: {c["spec"]["desiredState"] for c in clients(api, "late")} == {"Running"}, "resumed")
    until(lambda: "startTime" in status(api, "late"), "begun anew")
    assert not condition(api, "late", "Failed")
    clock.off_by(1)
    edit(api, "late", rounds={"total": 6})  # The operator looks at the time when something changes.
    failed = until(lambda: condition(api, "late", "Failed"), "failed", told=operator.log)
    assert failed["reason"] == "DeadlineExceeded"
    assert failed["message"].startswith("spec.activeDeadlineSeconds (1800) have passed, and the server did not run")
    until(lambda: {c["spec"]["desiredState"] for c in clients(api, "late")} == {"Finished"}, "its silos told")
    events = until(lambda: [e for e in told(api, "late") if e["reason"] == "Failed"], "told in an Event")
    assert [(e["type"], e["message"]) for e in events] == [("Warning", failed["message"])]
    delete(api, "late")
    until(lambda: gone(api, "late") and not clients(api, "late"), "deleted")


def told(api: Api, job: str) -> list[dict[str, Any]]:
    found = api.client.listed("/api/v1/namespaces/default/events")
    return [event for event in found if event["involvedObject"]["name"] == job]


def edit(api: Api, job: str, **spec: Any) -> None:
    assert api.client.status("PATCH", f"{JOBS}/{job}", {"spec": spec}) == 200


def began_an_hour_ago(api: Api, job: str) -> None:
    """Writes the status in the operator's name, because its next status would not remove the fields of others."""
    began = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 3600))
    body = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": job}}
    said = json.dumps({**body, "status": {**status(api, job), "startTime": began}})
    manner = ("--server-side", "--force-conflicts", f"--field-manager={names.HUB_MANAGER}", "--subresource=status")
    api.kubectl("apply", *manner, "-f", "-", input=said)
