"""The objects of a trial in a cluster, and how its output is followed. The API server is a stand-in."""

from collections.abc import AsyncIterator
from datetime import datetime
from typing import Any, cast

import pytest
from unit.operator.agent.silo import client, site_file
from unit.operator.claim_users import NAMESPACE, Namespace, pinned_nodes, pod_on
from unit.operator.evicted_pods import OVER_DISK_LIMIT, killed_by_kubelet

from umbel.common.contracts.trial_messages import VARIABLE, TrialRequest
from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.backends.kubernetes.path_check import AgentImage
from umbel_operator.agent.storage.reading_pods import no_connections
from umbel_operator.agent.trials import in_pod
from umbel_operator.agent.trials.in_pod import trial_pod
from umbel_operator.agent.trials.trial import Trial
from umbel_operator.agent.values.federatedclient import CLIENT
from umbel_operator.kube import shared_claims
from umbel_operator.kube.shared_claims import ClaimFollower


def test_the_pod_has_the_data_but_no_key_no_state_and_no_network() -> None:
    request = TrialRequest({"spec": "$(HOME)"}, "hospital-a", train=False)
    pod = trial_pod(Trial(client(dataset="chest-ct"), site_file(), request, print, print), "umbel", AgentImage("agent"))
    volumes = pod["spec"]["volumes"]
    (container,) = pod["spec"]["containers"]
    assert [volume["persistentVolumeClaim"] for volume in volumes if "emptyDir" not in volume] == [
        {"claimName": "ct-2026", "readOnly": True}
    ]
    assert {mount["name"] for mount in container["volumeMounts"]} == {volume["name"] for volume in volumes}
    assert [check["image"] for check in pod["spec"]["initContainers"]] == ["agent", container["image"]]
    (value,) = (variable["value"] for variable in container["env"] if variable["name"] == VARIABLE)
    received = TrialRequest.decode(value)
    assert (received.manifest, received.data, received.state) == (request.manifest, "/data", "/state")

    labels = pod["metadata"]["labels"]
    policy = no_connections(pod["metadata"]["name"], "umbel")["spec"]
    assert CLIENT not in labels
    assert policy.pop("podSelector")["matchLabels"].items() <= labels.items()
    assert policy == {"policyTypes": ["Ingress", "Egress"]}


class PodWithLog:
    """A pod that writes one of three lines before each look, and then ends. ``unanswered``: the look that fails."""

    def __init__(self, zone: str, unanswered: int) -> None:
        self._lines = [(f"2026-03-01T12:00:0{number}.123456789{zone}", f"round {number}") for number in (1, 2, 3)]
        self._unanswered = unanswered
        self._looks = 0

    async def get(self, *_: Any) -> kube.Object:
        self._looks += 1
        if self._looks == self._unanswered:
            raise kube.ApiError(0, "Unreachable", "connection reset")
        state = {"running": {}} if self._looks < len(self._lines) else {"terminated": {"exitCode": 0}}
        return {"status": {"containerStatuses": [{"name": "client", "state": state}]}}

    async def read_log(self, *_: Any, since_time: str) -> AsyncIterator[bytes]:
        for time, text in self._lines[: self._looks]:
            if datetime.fromisoformat(time) >= datetime.fromisoformat(since_time):
                yield f"{time} {text}\n".encode()


@pytest.mark.parametrize(("zone", "unanswered"), [("Z", 0), ("+02:00", 0), ("-05:00", 0), ("Z", 2)])
async def test_each_line_is_shown_once_in_any_time_zone_and_after_a_lost_answer(
    zone: str, unanswered: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(in_pod, "POLL_SECONDS", 0)
    shown: list[bytes] = []
    trial = Trial(client(), site_file(), TrialRequest({}, "hospital-a", train=True), shown.append, print)
    api = cast(kube.Kube, PodWithLog(zone, unanswered))
    assert await in_pod._follow(trial, api, "umbel", ClaimFollower(api, trial_pod(trial, "umbel", None))) == 0
    assert shown == [b"round 1\n", b"round 2\n", b"round 3\n"]


async def test_an_evicted_trial_names_the_resource_to_raise() -> None:
    class EvictedPod(PodWithLog):
        async def get(self, *_: Any) -> kube.Object:
            return killed_by_kubelet(await super().get(), OVER_DISK_LIMIT, 0)

    trial = Trial(client(), site_file(), TrialRequest({}, "hospital-a", train=True), print, print)
    api = cast(kube.Kube, EvictedPod("Z", 0))
    with pytest.raises(CliError, match=r"evicted \(EvictedForDisk\).*raise ephemeral-storage"):
        await in_pod._follow(trial, api, "umbel", ClaimFollower(api, trial_pod(trial, "umbel", None)))


class SharedDataset(Namespace):
    """Has the dataset attached to node a. It deletes a pod's dependents with it, like the garbage collector."""

    async def create(self, obj: kube.Object) -> kube.Object:
        name = obj["metadata"]["name"]
        if obj["kind"] != "Pod":
            return self.put(obj["kind"], name, NAMESPACE)
        assert self.names("NetworkPolicy") == [name]
        pod = pod_on("b", name, "ct-2026", annotations=obj["metadata"]["annotations"])
        if pinned_nodes(obj["spec"]) == ["a"]:
            ended = {"name": "client", "state": {"terminated": {"exitCode": 0}}}
            pod["status"] = {"phase": "Succeeded", "containerStatuses": [ended]}
        else:
            self.fail_to_attach("ct-2026", name)
        return self.add(pod)

    async def delete(self, kind: kube.Kind, name: str, namespace: str | None = None, **options: Any) -> bool:
        if kind == kube.POD and self.one("NetworkPolicy", name)["metadata"]["ownerReferences"]:
            self.gone("NetworkPolicy", name)
        return await super().delete(kind, name, namespace, **options)

    async def read_log(self, *_: Any, since_time: str) -> AsyncIterator[bytes]:
        yield b""


async def test_a_trial_moves_to_its_datasets_node_and_keeps_its_network_policy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(in_pod, "POLL_SECONDS", 0)
    monkeypatch.setattr(shared_claims, "FOLLOW_SECONDS", 0)
    api = SharedDataset()
    api.add_claim("ct-2026")
    api.add(pod_on("a", "holder", "ct-2026", phase="Running"))
    trial = Trial(client(dataset="chest-ct"), site_file(), TrialRequest({}, "hospital-a", train=True), print, print)
    assert await in_pod.run_in_pod(trial, cast(kube.Kube, api), NAMESPACE) == 0
    assert (api.names("Pod"), api.names("NetworkPolicy")) == (["holder"], [])
