"""The fields ``spec.silos``, ``spec.siloSelector``, ``spec.pool`` and ``spec.server``.

`umbel run` checks the settings for a cluster too, such as resources and volumes, but does not use them.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Literal

from pydantic import Field

from umbel.manifest.fields import quantity
from umbel.manifest.fields.config import Config
from umbel.manifest.fields.scalars import (
    Annotation,
    BalancerClass,
    DnsLabel,
    DnsName,
    Integer,
    LabelKey,
    LabelValue,
    Part,
    Quantity,
    SiloName,
)

SCHEMES = {"grpc": "grpcs", "http": "https"}  # the URL scheme that clients use, by transport
FIRST_PORT = 8443
# What pods get unless the job or the site file says more.
SERVER_MEMORY = "4Gi"
SILO_MEMORY = "2Gi"
SILO_VOLUME = "1Gi"
RESERVED = ("cpu", "memory")  # a job's own limits of these are also its requests

ResourceList = Annotated[Mapping[LabelKey, Quantity], Field(max_length=16)]


class Resources(Part):
    """The resources of a container, as in Kubernetes."""

    requests: ResourceList = Field(
        default_factory=dict,
        description="What must be free on a node, by resource. For cpu and memory, a limit that is set here is the "
        "default.",
    )
    limits: ResourceList = Field(default_factory=dict, description="What may be used at most, by resource.")

    @property
    def implied_requests(self) -> dict[str, str]:
        """The limits that stand in for missing requests. A limit of 0 is none."""
        unrequested = {name: self.limits.get(name, "0") for name in RESERVED if name not in self.requests}
        return {name: limit for name, limit in unrequested.items() if re.match(r"\+?[0.]*[1-9]", limit)}


class Silo(Part):
    """One participant, by name."""

    name: SiloName = Field(description="Name of the silo, a DNS label of at most 50 characters; unique in the job.")
    dataset: LabelValue = Field(description="Name of the dataset in that silo; the silo's site file maps it to a path.")
    role: Literal["Train", "Evaluate"] | None = Field(
        default=None,
        description="Evaluate makes it a test silo: it evaluates the models, needs no training data, and counts toward "
        "no quorum of a round. Its metrics are kept apart, and never choose the best model or stop the job. It needs "
        "privacy.minExamples held-out examples. With fewer than privacy.minCohort test silos, or with secure "
        "aggregation beside training silos, set results.bySilo. Test silos cannot change while the job runs.",
    )
    config: Config = Field(default_factory=dict, description="Settings of this silo, merged into spec.app.config.")
    resources: Resources = Field(default_factory=Resources, description="Resources of this silo's client.")


class SiloSelector(Part):
    """A selection of participants by their labels, made when the job starts."""

    match_labels: Mapping[LabelKey, LabelValue] = Field(
        min_length=1, max_length=16, description="Labels that a Silo must have."
    )
    dataset: LabelValue = Field(description="Name of the dataset, the same at every silo.")
    resources: Resources | None = Field(default=None, description="Resources of each selected silo's client.")


class Pool(Part):
    """A pool of devices that come and go, such as phones. They share one key, which proves that they belong to it."""

    name: DnsLabel = Field(description="Name of the pool, as in `umbel pool create`.")
    waiting: Integer = Field(
        default=2000,
        ge=1,
        le=100_000,
        description="Maximum number of idle devices that stay connected. The others are told when to come back.",
    )
    rest_seconds: Integer = Field(
        default=0, ge=0, le=10**7, description="How long a device stays away after a round in which it has trained."
    )
    handover_seconds: Integer | None = Field(
        default=None,
        ge=0,
        le=10**8,
        description="How long the server of a Complete job still serves the final model to returning devices. By "
        "default, until 24 hours after the last return time that it gave to a device. Without a hub, the default is 0.",
    )


class SecretReference(Part):
    """A Secret of the job's namespace."""

    name: DnsName = Field(description="Name of the Secret.")


class GatewayReference(Part):
    """A Gateway that passes TLS through to the server."""

    name: DnsName = Field(description="Name of the Gateway.")
    namespace: DnsLabel | None = Field(default=None, description="Namespace of the Gateway. Default: the job's.")
    section_name: DnsName | None = Field(
        default=None, description="Name of the Gateway's listener. Default: any that matches."
    )


class CheckpointVolume(Part):
    """The volume that holds the model and the server's state."""

    size: Quantity = Field(default="10Gi", description="Size of the volume.")
    storage_class_name: DnsName | None = Field(default=None, description="StorageClass. Default: the cluster's.")
    access_modes: tuple[Literal["ReadWriteOnce", "ReadWriteOncePod", "ReadWriteMany"], ...] = Field(
        default=("ReadWriteOnce",), min_length=1, max_length=3, description="Access modes of the volume."
    )


class Expose(Part):
    """The way in which silos reach the server."""

    type: Literal["ClusterIP", "NodePort", "LoadBalancer", "Gateway"] = Field(
        default="ClusterIP", description="Type of the Service, or a Gateway in front of it."
    )
    host: DnsName | None = Field(
        default=None, description="Host name that clients connect to. Default: the one of the Service or Gateway."
    )
    gateway_ref: GatewayReference | None = Field(default=None, description="The Gateway; type Gateway only.")
    annotations: Mapping[LabelKey, Annotation] = Field(
        default_factory=dict, max_length=32, description="Annotations of the Service, merged into those of the hub."
    )
    load_balancer_class: BalancerClass | None = Field(
        default=None, description="Class of the load balancer; type LoadBalancer only. Default: the hub's."
    )


class Server(Part):
    """The server's transports and its pod."""

    transports: tuple[Literal["grpc", "http"], ...] = Field(
        default=("grpc",),
        min_length=1,
        max_length=2,
        description="The transports that the server offers. The clients that agents start use the first.",
    )
    resources: Resources = Field(default_factory=Resources, description="Resources of the server.")
    upload_memory: Quantity | None = Field(
        default=None,
        description="Memory for updates that are being received; further uploads wait. Two updates always fit. "
        "Default: what the server's memory limit leaves room for, and at least 64Mi.",
    )
    spool: Literal["Encrypted"] | None = Field(
        default=None,
        description="Encrypted: the server keeps the updates of the open round on its volume, under keys that exist "
        "only in memory, so that its memory does not depend on the model. Default: no update is written to a disk.",
    )
    image_pull_secrets: tuple[SecretReference, ...] = Field(
        default=(), max_length=16, description="Secrets to pull the image."
    )
    checkpoint: CheckpointVolume = Field(
        default_factory=CheckpointVolume, description="The volume that holds the model and the server's state."
    )
    expose: Expose = Field(default_factory=Expose, description="How silos reach the server.")

    @property
    def upload_bytes(self) -> int | None:
        if self.upload_memory is None:
            return None
        try:
            return int(quantity.parse(self.upload_memory))
        except ValueError:  # an extreme exponent, which the API server lets through
            return int(min(float(self.upload_memory), 2**63))

    @property
    def ports(self) -> dict[str, int]:
        """Where a server usually listens, by scheme. The first is the one that the silos' own clients use."""
        return {SCHEMES[name]: FIRST_PORT + number for number, name in enumerate(self.transports)}
