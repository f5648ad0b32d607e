"""The settings with which servers send traces, which exist only if the hub asks for traces."""

from dataclasses import replace
from typing import Any

import pytest
from unit.operator.hub.server_objects import JOB, container, job
from unit.operator.hub.world import SETTINGS

from umbel.errors import CliError
from umbel.server.telemetry import tracing as of_the_server
from umbel_operator.cli import hub_traces_option
from umbel_operator.hub.manifests import pod, server
from umbel_operator.hub.settings import TracingSettings

URL = "http://collector.watching:4318"
DNS = {"ports": [{"port": port, "protocol": protocol} for port in (53, 5353) for protocol in ("UDP", "TCP")]}
STORE = {"output": {"uri": "s3://bucket/model"}}


def variables(tracing: TracingSettings | None) -> dict[str, Any]:
    made = pod.stateful_set(JOB, job(), replace(SETTINGS, tracing=tracing), 1)
    (found,) = made["spec"]["template"]["spec"]["containers"]
    usual = [entry["name"] for entry in container()["env"]]
    return {entry.pop("name"): entry for entry in found["env"] if entry["name"] not in usual}


def egress(tracing: TracingSettings | None, **spec: Any) -> list[dict[str, Any]]:
    policy = server.network_policy(JOB, job(**spec), replace(SETTINGS, tracing=tracing))
    return list(policy["spec"]["egress"])


def to_port(*ports: int, **more: Any) -> dict[str, Any]:
    return {"ports": [{"port": port, "protocol": "TCP"} for port in ports], **more}


def test_without_an_endpoint_nothing_is_set() -> None:
    assert variables(None) == {}
    assert egress(None) == []


def test_the_servers_variables() -> None:
    found = variables(TracingSettings(URL))
    assert found == {"OTEL_EXPORTER_OTLP_ENDPOINT": {"value": URL}, "UMBEL_TRACES": {"value": "IfInstalled"}}
    assert found[of_the_server.MODE]["value"] == of_the_server.IF_INSTALLED
    assert found.keys() & set(of_the_server.ENDPOINTS)


def test_the_secret_with_headers_may_be_missing() -> None:
    (headers,) = variables(TracingSettings(URL, "keys")).keys() - variables(TracingSettings(URL)).keys()
    assert headers == "OTEL_EXPORTER_OTLP_HEADERS"
    secret = {"name": "keys", "key": "headers", "optional": True}
    assert variables(TracingSettings(URL, "keys"))[headers] == {"valueFrom": {"secretKeyRef": secret}}


@pytest.mark.parametrize(
    ("tracing", "opened"),
    [
        (TracingSettings(URL), [DNS, to_port(4318)]),
        (TracingSettings("https://collector.example.org/otlp"), [DNS, to_port(443)]),
        (TracingSettings("http://10.1.2.3"), [to_port(80)]),
        (TracingSettings("http://[fd00::1]:4318"), [to_port(4318)]),
        (TracingSettings(URL, ports=(14318, 4318)), [DNS, to_port(14318, 4318)]),
        (
            TracingSettings(URL, namespace="watching", cidrs=("10.1.0.0/16",)),
            [
                DNS,
                to_port(
                    4318,
                    to=[
                        {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "watching"}}},
                        {"ipBlock": {"cidr": "10.1.0.0/16"}},
                    ],
                ),
            ],
        ),
    ],
    ids=str,
)
def test_the_network_policy_opens_the_way_to_the_collector(tracing: TracingSettings, opened: list[Any]) -> None:
    assert egress(tracing) == opened


def test_an_object_store_and_a_collector_share_an_opening() -> None:
    assert egress(TracingSettings(URL), model=STORE) == [DNS, to_port(443), to_port(4318)]
    assert egress(TracingSettings("https://collector"), model=STORE) == [DNS, to_port(443)]


def said(**more: Any) -> TracingSettings | None:
    usual = {"traces": URL, "traces_headers": "", "traces_namespace": "", "traces_cidr": (), "traces_port": ()}
    return hub_traces_option.read(**{**usual, **more})


def test_the_options_are_read() -> None:
    assert said(traces="") is None
    assert said(traces=f"{URL}/") == TracingSettings(URL)


@pytest.mark.parametrize(
    ("more", "told"),
    [
        ({"traces": "collector:4318"}, "--traces: use the form http://host:port"),
        ({"traces": "http://:4318"}, "use the form http://host:port"),
        ({"traces": "http://c:99999"}, "use the form http://host:port"),
        ({"traces": "https://me:secret@c"}, "without a username"),
        ({"traces": "", "traces_headers": "keys"}, "--traces-headers requires --traces"),
        ({"traces": "", "traces_port": (1,)}, "--traces-port requires --traces"),
        ({"traces_cidr": ("10.0.0.1/8",)}, "--traces-cidr: 10.0.0.1/8 has host bits set; use a value like 10.1.0.0/16"),
    ],
)
def test_faults_are_reported_in_one_line(more: dict[str, Any], told: str) -> None:
    with pytest.raises(CliError) as error:
        said(**more)
    assert told in str(error.value)


def test_the_network_policy_opens_the_way_to_a_tracker() -> None:
    assert egress(None, tracking={"mlflow": "http://mlflow.ml:5000"}) == [DNS, to_port(443), to_port(5000)]
    assert egress(None, tracking={"tensorboard": "s3://bucket/logs"}, model=STORE) == [DNS, to_port(443)]
    assert egress(None, tracking={"tensorboard": "/state/logs"}) == egress(None)
