"""From a pod's log to the alert of the silo's chart, with the chart's own permissions and a real Prometheus.

The API server is real. A small server stands in for the kubelet, from which the API server fetches the log.
"""

import asyncio
import json
import logging
from pathlib import Path

import pytest
from aiohttp import web
from process.harness import wait_for
from umbel_cluster import charts
from umbel_cluster.api import Api
from unit.operator.tls_server import pair, serving

from umbel.client.reporting.lateness import Lateness
from umbel_operator import kube
from umbel_operator.agent.loop.lateness import LatenessWatch, PodLogReader
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.values.federatedclient import CLIENT, SILO
from umbel_operator.service import health

from . import prometheus as prometheuses

pytestmark = pytest.mark.api

NAMESPACE = "late-silo"
VALUES = ("--set=site.silo=clinic", "--set=hub.existingSecret=hub", "--set=prometheusRule.enabled=true")


def start_pod(api: Api, kubelet_port: int) -> None:
    def create(obj: kube.Object, status: kube.Object) -> None:
        api.kubectl("create", "-n", NAMESPACE, "-f", "-", input=json.dumps({"apiVersion": "v1", **obj}))
        patch = ("--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))
        api.kubectl("patch", "-n", NAMESPACE, obj["kind"], obj["metadata"]["name"], *patch)

    address = {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]}
    port = {"daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet_port}}}
    create({"kind": "Node", "metadata": {"name": NAMESPACE}}, address | port)
    api.kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce-")
    metadata = {"name": "trial-0", "labels": {SILO: "clinic", CLIENT: "trial"}}
    spec = {
        "nodeName": NAMESPACE,
        "serviceAccountName": "umbel-agent",
        "containers": [{"name": "client", "image": "x"}],
    }
    running = {"name": "client", "image": "x", "imageID": "x", "containerID": "test://1", "state": {"running": {}}}
    create({"kind": "Pod", "metadata": metadata, "spec": spec}, {"containerStatuses": [running]})


async def test_a_late_pod_fires_the_silos_alert_with_the_seconds(
    api: Api, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    queries: list[dict[str, str]] = []

    async def send_log(request: web.Request) -> web.StreamResponse:
        queries.append(dict(request.query))
        response = web.StreamResponse()
        await response.prepare(request)
        text = b"\xff what the job prints\r" * 10_000 + caplog.text.encode()
        # The last blocks are so short that they split the lines.
        for block in (text[:-300], *(text[-300:][start : start + 7] for start in range(0, 300, 7))):
            await response.write(block)
        return response

    caplog.set_level(logging.INFO, "umbel.client")
    lateness = Lateness(tmp_path)
    for number in (1, 2):
        lateness.missed(number, evaluation=False, allowed_seconds=7200, needed_seconds=10743)
    api.kubectl("apply", "-f", "-", input=charts.account(charts.SILO, NAMESPACE, *VALUES))
    (rules,) = charts.rendered(charts.SILO, *VALUES, "--show-only=templates/prometheusrule.yaml")
    agent = kube.Kube.from_kubeconfig(api.kubeconfig_for(NAMESPACE, "umbel-agent"))
    metrics = AgentMetrics("1")
    watch = LatenessWatch(PodLogReader(agent, NAMESPACE, "clinic"), metrics)
    endpoint = await health.serve("127.0.0.1", 0, lambda: True, metrics.text, lambda: True)
    key, authority = pair("authority")
    try:
        async with serving(tmp_path, "kubelet", authority, key, send_log, asks_for_certificate=False) as kubelet:
            start_pod(api, int(kubelet.rpartition(":")[2]))
            await watch.update(["trial"])
            with prometheuses.running(tmp_path / "prometheus", rules["spec"]) as prometheus:
                prometheus.target("agent", f"127.0.0.1:{endpoint.addresses[0][1]}")
                await asyncio.to_thread(wait_for, lambda: prometheus.firing("UmbelClientLate"), "the alert")
                (alert,) = prometheus.ask("alerts")["alerts"]
                assert alert["annotations"]["description"].endswith("least 2h 59m 3s, and its job allows 2h 0m 0s.")
                lateness.in_time(evaluation=False)
                await watch.update(["trial"])
                await asyncio.to_thread(wait_for, lambda: not prometheus.firing("UmbelClientLate"), "its end")
    finally:
        await endpoint.cleanup()
        await agent.close()
        api.kubectl("delete", "pod", "trial-0", "-n", NAMESPACE, "--force", "--ignore-not-found")
        api.kubectl("delete", "node", NAMESPACE, "--ignore-not-found")
    assert ["sinceSeconds" in query for query in queries] == [False, True]
