"""The option ``--servers`` of ``umbel hub run``: settings of this cluster for the servers of all jobs.

Its value is the section `servers` of the hub chart's values, with `networkPolicy.metricsNamespaces`, written as JSON.
"""

import json
from collections.abc import Mapping
from typing import Any, Literal

from pydantic import Field, ValidationError

from umbel.errors import CliError
from umbel.manifest.fields.scalars import DnsName, Flag, LabelKey, LabelValue, Part, Text
from umbel.manifest.pydantic_errors import faults_of
from umbel_operator.hub.settings import NamespaceSettings, ServerSettings

PLACEMENT = ("nodeSelector", "tolerations", "affinity", "priorityClassName")
Labels = Mapping[LabelKey, LabelValue]
Annotations = Mapping[LabelKey, Text]


class Balancer(Part):
    """The settings for the servers' Services of type LoadBalancer."""

    annotations: Annotations = Field(default_factory=dict, description="Annotations of the Service.")
    class_: str = Field(default="", alias="class", strict=True, description="Its loadBalancerClass.")
    external_traffic_policy: Literal["", "Cluster", "Local"] = Field(default="", description="As in a Service.")


class NamespaceSection(Part):
    """What the servers of one namespace get."""

    service_account_name: DnsName | None = Field(default=None, description="An existing ServiceAccount.")
    egress: tuple[Mapping[str, Any], ...] = Field(default=(), description="As in a NetworkPolicy.")


class ServersSection(Part):
    """The settings of this cluster for the pods and Services of all jobs' servers."""

    fixed_user: Flag = Field(default=True, description="Whether pods name their user.")
    pod_labels: Labels = Field(default_factory=dict, description="More labels of the pods.")
    pod_annotations: Annotations = Field(default_factory=dict, description="Annotations of the pods.")
    load_balancer: Balancer = Field(default_factory=Balancer, description="Services of type LoadBalancer.")
    node_selector: Mapping[LabelKey, Text] = Field(default_factory=dict, description="As in a pod.")
    tolerations: tuple[Mapping[str, Any], ...] = Field(default=(), description="As in a pod.")
    affinity: Mapping[str, Any] = Field(default_factory=dict, description="As in a pod.")
    priority_class_name: str = Field(default="", strict=True, description="As in a pod.")
    namespaces: Mapping[DnsName, NamespaceSection] = Field(default_factory=dict, description="By their names.")
    metrics_namespaces: Labels = Field(default_factory=dict, description="Labels of the namespaces that may scrape.")


def read(text: str) -> ServerSettings:
    """Parses the JSON value of --servers.

    Raises:
        CliError: If the value is invalid. The message lists every fault.
    """
    try:
        values: Any = json.loads(text) if text else {}
        section = ServersSection.model_validate(values)
    except ValidationError as error:
        faults = "; ".join(str(fault) for fault in faults_of(error, ServersSection))
        raise CliError(f"--servers: {faults}") from None
    except ValueError as error:
        raise CliError(f'--servers: invalid JSON ({error}); use a value like {{"fixedUser": false}}') from None
    balancer = section.load_balancer
    return ServerSettings(
        fixed_user=section.fixed_user,
        pod_labels=dict(section.pod_labels),
        pod_annotations=dict(section.pod_annotations),
        balancer_annotations=dict(balancer.annotations),
        balancer_class=balancer.class_,
        traffic_policy=balancer.external_traffic_policy,
        placement={name: values[name] for name in PLACEMENT if values.get(name)},
        namespaces={
            name: NamespaceSettings(granted.service_account_name or "", granted.egress)
            for name, granted in section.namespaces.items()
        },
        metrics_namespaces=dict(section.metrics_namespaces),
    )
