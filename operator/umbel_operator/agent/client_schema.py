"""The schema of a FederatedClient, as the agent accepts it from the hub.

The hub's API server checks objects by the CustomResourceDefinition, but the hub controls that API server. So the agent
checks every field again before it becomes a path, a name, an argument or a line of a script in the silo. Unknown fields
are ignored, because a later hub may have added them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, ConfigDict, Field, ValidationError
from pydantic_core import PydanticCustomError

from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import (
    IMAGE,
    LABEL,
    DnsLabel,
    DnsName,
    Integer,
    LabelKey,
    LabelValue,
    Part,
    Quantity,
    SiloName,
)
from umbel.manifest.rules import OBJECT
from umbel.manifest.translate import faults_of

Desired = Literal["Running", "Suspended", "Finished"]

NAME_CHARACTERS = 63  # as in DnsLabel, because the client's name is a label of everything that is made for it
TERMS_CHARACTERS = 262_144
SERVER = r"^(?:grpcs|https)://([A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$"


def _server(url: str) -> str:
    """Accepts only a host and a port. Kubernetes would replace $(NAME) in a pod's arguments by one of the silo's
    variables."""
    found = re.fullmatch(SERVER, url)
    if found is None or (found[3] is not None and not 0 < int(found[3][1:]) < 65536):
        raise _error(f"{shown(url)} is not a server's address", "it is like grpcs://host:port or https://host:port")
    return url


def _image(name: str) -> str:
    """Accepts only plain image references, because the site file's patterns are compared with them as text."""
    if not all(part[:1].isalnum() for part in name.split("/")):
        raise _error(f"{shown(name)} is not an image reference", "each of its parts begins with a letter or digit")
    return name


def _error(fault: str, remedy: str) -> PydanticCustomError:
    return PydanticCustomError("umbel", "{fault}; {remedy}", {"fault": fault, "remedy": remedy})


Pem = Annotated[str, Field(strict=True, max_length=65536)]
JobName = Annotated[str, Field(strict=True, max_length=40, pattern=LABEL)]
Amounts = Annotated[Mapping[LabelKey, Quantity], Field(max_length=16)]


class HubModel(Part):
    model_config = ConfigDict(extra="ignore")


class MetadataModel(HubModel):
    name: DnsLabel = Field(description="Name of the FederatedClient.")
    namespace: DnsLabel = Field(description="Namespace of the silo at the hub.")
    generation: Integer = Field(default=1, ge=0, description="Generation of the spec.")


class JobModel(HubModel):
    name: JobName = Field(description="Name of the job.")
    namespace: DnsLabel = Field(description="Namespace of the job at the hub.")
    uid: DnsLabel = Field(description="UID of the job.")


class EarlierJobModel(HubModel):
    name: JobName = Field(description="Name of the job, which is in the same namespace.")
    uid: DnsLabel = Field(description="UID of the job.")


class AppModel(HubModel):
    image: Annotated[str, AfterValidator(_image)] = Field(
        strict=True, max_length=512, pattern=IMAGE, description="Image of the client."
    )
    client: str = Field(strict=True, max_length=253, pattern=OBJECT, description="The umbel.Client.")
    algorithm: str = Field(default="", strict=True, max_length=253, pattern=OBJECT, description="A user's algorithm.")


class ResourcesModel(HubModel):
    requests: Amounts = Field(default_factory=dict, description="What has to be free.")
    limits: Amounts = Field(default_factory=dict, description="What may be used at most.")


class PrivacyModel(HubModel):
    min_cohort: Integer = Field(ge=1, le=1000, description="The fewest members of anything released.")
    min_examples: Integer = Field(ge=1, le=1_000_000_000_000, description="The fewest examples of anything released.")


class ServerModel(HubModel):
    url: Annotated[str, AfterValidator(_server)] = Field(strict=True, max_length=512, description="What to dial.")
    name: DnsName = Field(description="The DNS name in the server's certificate.")


class SpecModel(HubModel):
    job: JobModel = Field(description="The FederatedJob that it belongs to.")
    silo: SiloName = Field(description="Name of the silo.")
    desired_state: Desired = Field(description="What the client should be doing.")
    trust_domain: DnsName = Field(description="Trust domain of the federation.")
    app: AppModel = Field(description="The user's code.")
    dataset: LabelValue = Field(description="Name of the data set.")
    resources: ResourcesModel = Field(default_factory=ResourcesModel, description="What the job asks for.")
    privacy: PrivacyModel = Field(description="The job's privacy thresholds.")
    terms: str = Field(default="", strict=True, max_length=TERMS_CHARACTERS, description="The job's terms, in JSON.")
    continues: EarlierJobModel | None = Field(default=None, description="The job whose state it starts with.")
    submitter: str = Field(default="", strict=True, max_length=512, description="Who has submitted the job.")
    active_deadline_seconds: Integer = Field(ge=1, le=100_000_000, description="How long the job may be active.")
    server: ServerModel | None = Field(default=None, description="Where the job's server is.")
    authorities: Pem = Field(default="", description="The certificates that the silo has to trust.")
    certificate: Pem = Field(default="", description="The silo's certificate.")


class ClientModel(HubModel):
    metadata: MetadataModel = Field(description="Metadata of the FederatedClient.")
    spec: SpecModel = Field(description="What the silo is to do.")


def checked(obj: Mapping[str, Any]) -> ClientModel:
    """Raises ValueError with every fault in one line."""
    try:
        return ClientModel.model_validate(obj)
    except ValidationError as error:
        raise ValueError(
            "; ".join(f"{fault.field}: {fault.fault}" for fault in faults_of(error, ClientModel))
        ) from None


def is_name(name: str) -> bool:
    """Whether something may have been made in the silo for a FederatedClient with this name."""
    return len(name) <= NAME_CHARACTERS and re.fullmatch(LABEL, name) is not None


def status_of(obj: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the status that this agent has reported, without fields that it would not have written like this."""
    found = obj.get("status")
    if not isinstance(found, Mapping):
        return {}
    told: dict[str, Any] = {}
    conditions, final = found.get("conditions"), found.get("finalModel")
    if isinstance(conditions, list):
        told["conditions"] = [entry for entry in conditions if _is_condition(entry)]
    if isinstance(final, Mapping) and _is_whole(final.get("round")):
        told["finalModel"] = {"round": final["round"]}
    if isinstance(found.get("certificateRequest"), str):
        told["certificateRequest"] = found["certificateRequest"]
    if _is_whole(found.get("observedGeneration")):
        told["observedGeneration"] = found["observedGeneration"]
    return told


def _is_condition(entry: object) -> bool:
    if not isinstance(entry, Mapping):
        return False
    texts = [entry.get(key) for key in ("type", "status", "reason")]
    texts += [entry.get(key, "") for key in ("message", "lastTransitionTime")]
    return all(isinstance(text, str) for text in texts)


def _is_whole(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0
