"""The objects of a trial in a cluster."""

from __future__ import annotations

from unit.operator.agent.silo import client, site_file

from umbel.common.trial_messages import VARIABLE, TrialRequest
from umbel_operator.agent.backends.kubernetes.path_check import AgentImage
from umbel_operator.agent.federatedclient import CLIENT
from umbel_operator.agent.trials.in_pod import no_connections, trial_pod
from umbel_operator.agent.trials.trial import Trial


def test_the_pod_has_the_data_but_no_key_no_state_and_no_network() -> None:
    request = TrialRequest({"spec": "$(HOME)"}, "hospital-a", train=False)
    pod = trial_pod(Trial(client(dataset="chest-ct"), site_file(), request, print, print), "umbel", AgentImage("agent"))
    volumes = pod["spec"]["volumes"]
    (container,) = pod["spec"]["containers"]
    assert [volume["persistentVolumeClaim"] for volume in volumes if "emptyDir" not in volume] == [
        {"claimName": "ct-2026", "readOnly": True}
    ]
    assert {mount["name"] for mount in container["volumeMounts"]} == {volume["name"] for volume in volumes}
    assert [check["image"] for check in pod["spec"]["initContainers"]] == ["agent"]
    (value,) = (variable["value"] for variable in container["env"] if variable["name"] == VARIABLE)
    received = TrialRequest.decode(value)
    assert (received.manifest, received.data, received.state) == (request.manifest, "/data", "/state")

    labels = pod["metadata"]["labels"]
    policy = no_connections(pod["metadata"]["name"], "umbel")["spec"]
    assert CLIENT not in labels
    assert policy.pop("podSelector")["matchLabels"].items() <= labels.items()
    assert policy == {"policyTypes": ["Ingress", "Egress"]}
