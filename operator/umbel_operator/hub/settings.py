"""The settings of the hub, which are chosen when it is installed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class TracingSettings:
    """The settings of the collector to which the servers of all jobs send one trace per round.

    ``endpoint``: http(s)://host[:port], for OTLP over HTTP. ``headers_secret``: name of a Secret in the job's own
    namespace, whose key ``headers`` holds ``name=value,…``; no headers are sent if it does not exist. ``namespace``,
    ``cidrs``: where the collector is, for the servers' NetworkPolicy; it may be anywhere if neither is given.
    ``ports``: the ports of the collector's pods, if they differ from the endpoint's port.
    """

    endpoint: str
    headers_secret: str = ""
    namespace: str = ""
    cidrs: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class ServerSettings:
    """The settings of this cluster for the servers of all jobs.

    ``fixed_user``: as in `restricted.pod`. ``pod_labels``, ``pod_annotations``: added to their pods. The others are for
    Services of type LoadBalancer: ``balancer_annotations``, ``balancer_class`` (empty for the cluster's default), and
    ``traffic_policy``, their externalTrafficPolicy. ``placement``: fields of a pod's spec for the scheduler.
    """

    fixed_user: bool = True
    pod_labels: Mapping[str, str] = field(default_factory=dict)
    pod_annotations: Mapping[str, str] = field(default_factory=dict)
    balancer_annotations: Mapping[str, str] = field(default_factory=dict)
    balancer_class: str = ""
    traffic_policy: str = ""
    placement: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class HubSettings:
    """The settings of a hub's operator.

    ``namespace``: the operator's own, which holds the CA's Secret and the heartbeat. ``operator_labels``: the labels of
    the operator's pod, which may reach the servers' admin port. ``certificate_hours``: how long certificates live.
    ``analysis_image``: for analyses that name no image. ``submitters_checked``: whether an admission policy keeps
    authors from forging a job's `names.SUBMITTER`. ``entrance``: the entrance's URL, wss://host[:port]; "" without one.
    """

    namespace: str = "umbel-system"
    trust_domain: str = "umbel.local"
    certificate_hours: float = 24.0
    operator_labels: Mapping[str, str] = field(default_factory=lambda: {"app.kubernetes.io/name": "umbel-operator"})
    analysis_image: str = ""
    submitters_checked: bool = False
    entrance: str = ""
    tracing: TracingSettings | None = None
    servers: ServerSettings = field(default_factory=ServerSettings)


@dataclass(frozen=True, slots=True)
class JoinSettings:
    """The settings of the join service: where it listens, and which addresses it gives to silos.

    ``url``: where silos reach the service. ``api_url``: where they reach the hub's API; empty if they use the
    operator's own address. ``api_authorities``: PEM of the CAs of that address; None for those that the operator
    trusts, empty for the public ones. ``for_entrance``: where it listens for the entrance, if the hub has one.
    """

    host: str
    port: int
    url: str
    api_url: str = ""
    api_authorities: str | None = None
    for_entrance: tuple[str, int] | None = None
