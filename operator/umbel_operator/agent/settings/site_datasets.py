"""The section `datasets` of the site file: where a dataset is, who may use it, and what its clients get to read it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Annotated

from pydantic import Field, model_validator

from umbel.manifest.errors import Fault
from umbel.manifest.fields.scalars import DnsName, Flag, Integer, Part, Text
from umbel.tables.settings import TableSettings
from umbel_operator.agent.settings.privacy import DatasetBudget
from umbel_operator.agent.settings.site_values import (
    EVERY,
    Cidr,
    Folder,
    Patterns,
    Port,
    SecretKey,
    SubPath,
    Variable,
    wrong,
)

# What every client's pod mounts. The first three must not have other volumes below them.
TLS = "/run/umbel/tls"
STATE = "/state"
DATA = "/data"
TMP = "/tmp"
SHARED = "/dev/shm"
EARLIER = "/run/umbel/earlier"  # the state of the job that this one continues
NAMED_DATA = "/run/umbel/data"  # the folder in which a single file has its own name


def path_in_container(source: str) -> str:
    """Returns `ctx.dataset.path` for the data at ``source``. A name with a suffix is kept, because libraries choose the
    format by it."""
    path = PurePosixPath(source)
    return f"{NAMED_DATA}/{path.name}" if path.suffix else DATA


class Egress(Part):
    """A range of addresses that clients may reach."""

    cidr: Cidr = Field(description="Range of addresses that clients may reach.")
    ports: tuple[Port, ...] = Field(
        default=(), max_length=32, description="Allowed TCP ports at these addresses. An empty list allows all ports."
    )


class SecretVariable(Part):
    """An environment variable whose value is not in the site file."""

    name: Variable = Field(description="Name of the variable.")
    secret: DnsName | None = Field(default=None, description="Secret in the agent's namespace, for pods.")
    key: SecretKey | None = Field(default=None, description="Key in that Secret. Default: the variable's name.")
    file: Folder | None = Field(default=None, description="File with the value, for clients outside a cluster.")

    @model_validator(mode="after")
    def _one_source(self) -> SecretVariable:
        if (self.secret is None) == (self.file is None):
            raise wrong("has both or neither of secret and file", "give exactly one of the two")
        if self.key is not None and self.secret is None:
            raise wrong("has a key and no secret", "take the key out")
        return self


class ExtraVolume(Part):
    """An additional volume of a client's container."""

    mount_path: Folder = Field(description="Path at which the client sees the volume.")
    volume_claim: DnsName | None = Field(default=None, description="PersistentVolumeClaim, for pods.")
    secret: DnsName | None = Field(default=None, description="Secret whose keys become files, for pods.")
    path: Folder | None = Field(default=None, description="File or folder, for a container outside a cluster.")
    sub_path: SubPath | None = Field(default=None, description="Part of the claim or Secret. Default: all of it.")
    read_only: Flag = Field(
        default=True,
        description="Mount the volume read-only. Use false for a cache, which all jobs on the dataset then share.",
    )

    @model_validator(mode="after")
    def _usable(self) -> ExtraVolume:
        if [self.volume_claim, self.secret, self.path].count(None) != 2:
            raise wrong("has several or none of volumeClaim, secret and path", "give exactly one of them")
        if self.secret is not None and not self.read_only:
            raise wrong("has readOnly false, but a Secret cannot be written", "take readOnly out")
        if self.path is not None and self.sub_path is not None:
            raise wrong("has path and subPath", "write the whole path in path")
        mount = PurePosixPath(self.mount_path)
        for own in (TLS, STATE, DATA, TMP, SHARED):
            if PurePosixPath(own).is_relative_to(mount) or (own not in (TMP, SHARED) and mount.is_relative_to(own)):
                raise wrong(f"has mountPath {mount}, which overlaps Umbel's {own}", "choose another one, like /models")
        return self


class SiteDataset(Part):
    """A dataset of this silo. Without a volume or a path, only its name is known."""

    volume_claim: DnsName | None = Field(
        default=None, description="PersistentVolumeClaim in the agent's namespace. Pods mount it read-only at /data."
    )
    sub_path: SubPath | None = Field(
        default=None, description="Folder or file in that volume. Default: the whole volume."
    )
    path: Folder | None = Field(default=None, description="Absolute path of the data, for clients outside a cluster.")
    namespaces: Patterns = Field(
        default=EVERY, description="Patterns of the hub's namespaces whose jobs may use the dataset."
    )
    jobs: Patterns = Field(default=EVERY, description="Patterns of the names of jobs that may use the dataset.")
    weight: Integer | None = Field(
        default=None,
        ge=1,
        le=10**9,
        description="The number of examples that the dataset counts as in the mean of the updates, unless the job sets "
        "the weights. Default: its real number.",
    )
    budget: DatasetBudget | None = Field(
        default=None,
        description="The differential privacy budget that all jobs on the dataset share. Default: jobs need no "
        "differential privacy.",
    )
    table: TableSettings | None = Field(
        default=None,
        description="The columns that analyses may use, and how the table is read. Default: no analyses are allowed.",
    )
    env: Mapping[Variable, Text] = Field(
        default_factory=dict,
        max_length=64,
        description="Environment variables of the dataset's clients, merged into the site's.",
    )
    secret_env: tuple[SecretVariable, ...] = Field(
        default=(),
        max_length=32,
        description="Environment variables of the dataset's clients whose values come from Secrets or files.",
    )
    volumes: tuple[ExtraVolume, ...] = Field(
        default=(),
        max_length=16,
        description="Additional volumes of the dataset's clients, such as Secrets, a base model or a cache.",
    )
    service_account_name: DnsName | None = Field(
        default=None,
        description="ServiceAccount of the dataset's pods, for workload identity. Its API token is not mounted.",
    )
    supplemental_groups: tuple[Annotated[Integer, Field(ge=0, le=2**31 - 1)], ...] = Field(
        default=(),
        max_length=32,
        description="Additional group ids of the dataset's pods, for files that only a group can read.",
    )
    egress: tuple[Egress, ...] = Field(
        default=(), max_length=32, description="Addresses that only the dataset's pods may reach, such as a database's."
    )

    @model_validator(mode="after")
    def _complete(self) -> SiteDataset:
        names = [*self.env, *(one.name for one in self.secret_env)]
        names += [str(PurePosixPath(one.mount_path)) for one in self.volumes]
        twice = next((name for name in names if names.count(name) > 1), None)
        if twice:
            raise wrong(f"has {twice} twice", "give each variable and each mountPath once")
        if self.table is not None and self.table.columns is None:
            raise wrong("has a table without columns", "list the columns on offer in table.columns")
        return self

    @property
    def claims(self) -> list[str]:
        """The names of its PersistentVolumeClaims, each once."""
        return list(dict.fromkeys(filter(None, (self.volume_claim, *(one.volume_claim for one in self.volumes)))))


def writable_data(datasets: Mapping[str, SiteDataset]) -> Iterator[Fault]:
    """Yields the writable volumes on a claim that holds a dataset. The kubelet gives every file of a writable claim to
    the pod's group and makes it writable for that group, whatever the `subPath`."""
    holding_data = _claims_with_data(datasets)
    for name, dataset in datasets.items():
        for number, volume in enumerate(dataset.volumes):
            if not volume.read_only and volume.volume_claim in holding_data:
                harm = "Kubernetes would change group and mode of all its files"
                fault = f"makes {volume.volume_claim} writable, which holds a dataset, and {harm}"
                yield Fault(f"datasets.{name}.volumes[{number}]", fault, f"give {volume.mount_path} a claim of its own")


def _claims_with_data(datasets: Mapping[str, SiteDataset]) -> set[str]:
    """Returns the datasets' own claims, and those with a part that clients only read. A cache that one dataset writes
    and another reads is not among them."""
    parts = [
        (volume.volume_claim, PurePosixPath(volume.volume_claim, volume.sub_path or ""), volume.read_only)
        for dataset in datasets.values()
        for volume in dataset.volumes
        if volume.volume_claim
    ]
    written = [path for _, path, read_only in parts if not read_only]
    only_read = {claim for claim, path, _ in parts if not any(map(path.is_relative_to, written))}
    return only_read | {dataset.volume_claim for dataset in datasets.values() if dataset.volume_claim}


def unusable(name: str, dataset: SiteDataset, backend: str, *, contained: bool) -> Iterator[Fault]:
    """Yields the fields that ``backend`` would ignore. ``contained``: whether its clients run in containers."""
    pod = backend == "kubernetes"
    fault = "is of no use in a pod" if pod else f"is of no use to the backend {backend}"
    for field, value, remedy in _not_for_pods(dataset) if pod else _only_for_pods(dataset, contained):
        if value:
            yield Fault(f"datasets.{name}.{field}", fault, remedy)


def _not_for_pods(dataset: SiteDataset) -> Iterator[tuple[str, object, str]]:
    yield "path", dataset.path, "give volumeClaim"
    for number, variable in enumerate(dataset.secret_env):
        yield f"secretEnv[{number}].file", variable.file, "give secret"
    for number, volume in enumerate(dataset.volumes):
        yield f"volumes[{number}].path", volume.path, "give volumeClaim or secret"


def _only_for_pods(dataset: SiteDataset, contained: bool) -> Iterator[tuple[str, object, str]]:
    yield "volumeClaim", dataset.volume_claim, "give path"
    yield "serviceAccountName", dataset.service_account_name, "take it out"
    yield "supplementalGroups", dataset.supplemental_groups, "take it out, and add the agent's user to these groups"
    yield "egress", dataset.egress, "take it out"
    for number, variable in enumerate(dataset.secret_env):
        yield f"secretEnv[{number}].secret", variable.secret, "give file"
    if not contained:
        yield "volumes", dataset.volumes, "without a container, name the folders in env"
    for number, volume in enumerate(dataset.volumes if contained else ()):
        yield f"volumes[{number}]", volume.path is None, "give path"
