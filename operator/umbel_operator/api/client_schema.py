"""The schema of a FederatedClient: the object through which the hub and a silo's agent talk about one job.

The hub writes the spec, and the agent writes the `client_status`. The models below are the only definition of the spec:
the hub builds it from them, the agent checks it with them, and `hack/crdgen.py` generates the
CustomResourceDefinition from them, including its descriptions.

The hub's API server checks objects against that definition, but a silo cannot rely on it, because the hub controls the
API server. So the agent checks every field again before it becomes a path, a name, an argument or a line of a script in
the silo. Unknown fields are ignored, because a later hub may have added them.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, ConfigDict, Field, ValidationError
from pydantic_core import PydanticCustomError

from umbel.common.contracts.failure_report import Failure
from umbel.common.contracts.script_command import ARGUMENT, LONGEST_REFERENCE, ScriptCommand
from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import (
    IMAGE,
    LABEL,
    DnsLabel,
    DnsName,
    Flag,
    Integer,
    LabelKey,
    LabelValue,
    Part,
    Quantity,
    SiloName,
)
from umbel.manifest.pydantic_errors import faults_of
from umbel.manifest.strategies import OBJECT
from umbel_operator.api.client_status import PAUSE_CHARACTERS

Desired = Literal["Running", "Suspended", "Finished"]

NAME_CHARACTERS = 63  # as in DnsLabel, because the client's name is a label of everything that is made for it
TERMS_CHARACTERS = 262_144
SUBMITTER_CHARACTERS = 512
PURPOSE_CHARACTERS = 1000
CONTACT_CHARACTERS = 200
SERVER = r"^(?:grpcs|https)://([A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$"


def _script(reference: str) -> str:
    command = ScriptCommand.of(reference)
    if command is None:
        raise _error(f"{shown(reference)} is not a script's command", "it is like train.py --data {data}")
    for found in command.value_faults():
        raise _error(f"config.{found.key} {found.fault}", found.remedy)
    return reference


def _server(url: str) -> str:
    """Accepts only a host and a port. Kubernetes would replace $(NAME) in a pod's arguments by one of the silo's
    variables."""
    match = re.fullmatch(SERVER, url)
    if match is None or (match[3] is not None and not 0 < int(match[3][1:]) < 65536):
        raise _error(f"{shown(url)} is not a server's address", "it is like grpcs://host:port or https://host:port")
    return url


def _image(name: str) -> str:
    """Accepts only plain image references, because the site file's patterns are compared with them as text."""
    if not all(part[:1].isalnum() for part in name.split("/")):
        raise _error(f"{shown(name)} is not an image reference", "each of its parts begins with a letter or digit")
    return name


def _error(fault: str, remedy: str) -> PydanticCustomError:
    return PydanticCustomError("umbel", "{fault}; {remedy}", {"fault": fault, "remedy": remedy})


def _immutable(owner: str) -> dict[str, Any]:
    """Returns the rule with which the API server refuses to change a field."""
    message = f"cannot change; a FederatedClient belongs to one {owner} for good"
    rule = {"rule": "self == oldSelf", "message": message, "reason": "FieldValueForbidden"}
    return {"x-kubernetes-validations": [rule]}


Pem = Annotated[str, Field(strict=True, max_length=65536)]
JobName = Annotated[str, Field(strict=True, max_length=40, pattern=LABEL)]
ObjectPath = Annotated[str, Field(strict=True, max_length=253, pattern=OBJECT)]
Amounts = Annotated[Mapping[LabelKey, Quantity], Field(max_length=16)]


class HubModel(Part):
    """The base class of all parts of a FederatedClient. It ignores unknown fields."""

    model_config = ConfigDict(extra="ignore")


class MetadataModel(HubModel):
    """The metadata of a FederatedClient."""

    name: DnsLabel = Field(description="Name of the FederatedClient.")
    namespace: DnsLabel = Field(description="Namespace of the silo at the hub.")
    generation: Integer = Field(default=1, ge=0, description="Generation of the spec.")


class JobModel(HubModel):
    """The job to which a FederatedClient belongs."""

    name: JobName = Field(description="Name of the job.")
    namespace: DnsLabel = Field(description="Namespace of the job at the hub.")
    uid: DnsLabel = Field(description="UID of the job.")


class EarlierJobModel(HubModel):
    """The earlier job that this one continues."""

    name: JobName = Field(description="Name of the earlier job.")
    uid: DnsLabel = Field(description="UID of the earlier job.")


class AppModel(HubModel):
    """The code that the silo runs for the job."""

    image: Annotated[str, AfterValidator(_image)] = Field(
        strict=True, max_length=512, pattern=IMAGE, description="Image of the client."
    )
    client: ObjectPath = Field(description="The umbel.Client, as module:object.")
    script: Annotated[str, AfterValidator(_script)] = Field(
        default="",
        strict=True,
        max_length=LONGEST_REFERENCE,
        pattern=ARGUMENT,
        description="The job's script, with its arguments, their values and its sample. It runs in place of `client`, "
        "which then names nothing that can run, so that an agent that does not know this field runs nothing.",
    )
    algorithm: ObjectPath = Field(
        default="",
        description="The job's custom algorithm, as module:Class. Its client-side logic runs only if the silo's policy "
        "allows it.",
    )
    keep_files: Flag = Field(
        default=False, description="Whether the silo keeps the files that the code saves, with the client's state."
    )
    secret_seeds: Flag = Field(
        default=False,
        description="The job has no spec.seed. The client draws secret random numbers, whatever the server says.",
    )


class ResourcesModel(HubModel):
    """The resources of the silo's client."""

    requests: Amounts = Field(default_factory=dict, description="What must be free on a node, by resource.")
    limits: Amounts = Field(default_factory=dict, description="What may be used at most, by resource.")


class PrivacyModel(HubModel):
    """The job's privacy settings, as the silo sees them."""

    min_cohort: Integer = Field(ge=1, le=1000, description="Minimum number of silos behind a released value.")
    min_examples: Integer = Field(
        ge=1, le=1_000_000_000_000, description="Minimum number of examples behind a released value."
    )
    allow_individual_release: Flag = Field(
        default=False, description="Whether the job's strategy may look at single updates, and publish one."
    )


class ServerModel(HubModel):
    """The server to which the silo's client connects."""

    url: Annotated[str, AfterValidator(_server)] = Field(
        strict=True,
        max_length=512,
        json_schema_extra={"pattern": SERVER},  # `_server` checks it with a better message
        description="Address to connect to, as grpcs://host:port or https://host:port.",
    )
    name: DnsName = Field(description="The DNS name in the server's certificate. It does not depend on the address.")


class PausingModel(HubModel):
    """How the hub wakes the silo's client after a pause."""

    wake: str = Field(
        default="",
        strict=True,
        max_length=PAUSE_CHARACTERS,
        description="A copy of status.pause, made when the job has work for the client. The agent then starts it.",
    )


class SpecModel(HubModel):
    """The spec of a FederatedClient: what the hub asks the silo to do."""

    job: JobModel = Field(json_schema_extra=_immutable("job"), description="The FederatedJob that it belongs to.")
    silo: SiloName = Field(json_schema_extra=_immutable("silo"), description="Name of the silo.")
    desired_state: Desired = Field(
        description="Running: the silo takes part. Suspended: nothing runs, and the silo keeps its state. Finished: "
        "the job is over."
    )
    waiting: str = Field(
        default="",
        strict=True,
        max_length=63,
        description="What the job waits for before it trains: the Approval of a silo, or its Turn after other jobs.",
    )
    trust_domain: DnsName = Field(description="Trust domain of the federation, as in the names of its certificates.")
    app: AppModel = Field(description="The user's code.")
    dataset: LabelValue = Field(description="Name of the dataset; the silo's site file maps it to a volume.")
    resources: ResourcesModel = Field(
        default_factory=ResourcesModel, description="Resources that the job requests for the client."
    )
    privacy: PrivacyModel = Field(description="The job's privacy thresholds. The silo's policy may demand higher ones.")
    terms: str = Field(
        default="",
        strict=True,
        max_length=TERMS_CHARACTERS,
        description="The settings of secure aggregation, differential privacy or an analysis that the silo approves, "
        "in JSON. The client follows them, whatever the server says.",
    )
    preflight: bool = Field(
        default=False,
        strict=True,
        description="The job has differential privacy, and its preflight has not passed yet. Until then the agent "
        "does not debit its ledger, and the client only opens the data.",
    )
    submitter: str = Field(
        default="",
        strict=True,
        max_length=SUBMITTER_CHARACTERS,
        description="The user who submitted the job. Set only if an admission policy of the hub verifies it.",
    )
    purpose: str = Field(
        default="",
        strict=True,
        max_length=PURPOSE_CHARACTERS,
        description="The purpose of the study, from the job's annotation umbel.dev/purpose.",
    )
    contact: str = Field(
        default="",
        strict=True,
        max_length=CONTACT_CHARACTERS,
        description="Whom to ask about the study, from the job's annotation umbel.dev/contact.",
    )
    continues: EarlierJobModel | None = Field(
        default=None, description="An earlier job in the same namespace. The client starts with that job's state."
    )
    active_deadline_seconds: Integer = Field(
        ge=1, le=100_000_000, description="How long the job may be active. The silo's policy may demand less."
    )
    server: ServerModel | None = Field(
        default=None, description="Where the job's server is. Absent until it can be reached."
    )
    pausing: PausingModel | None = Field(
        default=None,
        description="Set if the silo pauses idle clients. Without it, the agent restarts a paused client at once.",
    )
    authorities: Pem = Field(default="", description="The certificates that the silo has to trust, in PEM.")
    certificate: Pem = Field(
        default="", description="The silo's certificate and its chain in PEM, signed from status.certificateRequest."
    )


class ClientModel(HubModel):
    """The part of a FederatedClient that the hub writes. `status_of` reads the rest."""

    metadata: MetadataModel = Field(description="Metadata of the FederatedClient.")
    spec: SpecModel = Field(description="What the silo is to do.")


def checked(obj: Mapping[str, Any]) -> ClientModel:
    """Validates a FederatedClient, and returns its model.

    Raises:
        ValueError: If the object is invalid. The message lists every fault in one line.
    """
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
    """Returns the status that the agent has reported. A field of the wrong type is dropped and not refused, so that a
    damaged status cannot keep the agent from writing a new one."""
    reported = obj.get("status")
    if not isinstance(reported, Mapping):
        return {}
    status: dict[str, Any] = {}
    conditions = reported.get("conditions")
    final = reported.get("finalModel")
    if isinstance(conditions, list):
        status["conditions"] = [entry for entry in conditions if _is_condition(entry)]
    if isinstance(final, Mapping) and _is_whole(final.get("round")):
        status["finalModel"] = {"round": final["round"]}
    failure = Failure.read(reported.get("failure"))
    if failure:
        status["failure"] = failure.as_json()
    for name in ("certificateRequest", "pause", "exactReason"):
        if isinstance(reported.get(name), str):
            status[name] = reported[name]
    if isinstance(reported.get("lackingResources"), list):
        status["lackingResources"] = reported["lackingResources"]
    if _is_whole(reported.get("observedGeneration")):
        status["observedGeneration"] = reported["observedGeneration"]
    return status


def _is_condition(entry: object) -> bool:
    if not isinstance(entry, Mapping):
        return False
    texts = [entry.get(key) for key in ("type", "status", "reason")]
    texts += [entry.get(key, "") for key in ("message", "lastTransitionTime")]
    return all(isinstance(text, str) for text in texts)


def _is_whole(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0
