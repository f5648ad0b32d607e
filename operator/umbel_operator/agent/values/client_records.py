"""The records in a client's folder. An agent that has just started knows nothing else about its clients. Pure."""

import dataclasses
import json
from dataclasses import dataclass
from typing import Any

from umbel_operator.agent.values.federatedclient import FederatedClient, ServerAddress

UID_CHARACTERS = 36  # the length of a uid in Kubernetes


@dataclass(frozen=True, slots=True)
class Owner:
    """The client and the job that a folder belongs to.

    Attributes:
        retained: Whether the state is kept although the FederatedClient was deleted.
    """

    client: str
    job: str
    job_namespace: str
    job_uid: str
    retained: bool = False

    @staticmethod
    def of(client: FederatedClient) -> Owner:
        return Owner(client.name, client.job.name, client.job.namespace, client.job.uid)

    @property
    def folder(self) -> str:
        """The name contains the job's uid, so a new job of the same name never finds the state of the old one."""
        return f"{self.client}-{self.job_uid}"

    @staticmethod
    def of_folder(name: str) -> Owner | None:
        """Returns what the folder's name says; None if it is not the name of a client's folder."""
        client = name[: -UID_CHARACTERS - 1]
        uid = name[-UID_CHARACTERS:]
        return Owner(client, "", "", uid) if client and name == f"{client}-{uid}" else None

    def text(self) -> str:
        return json.dumps(dataclasses.asdict(self), indent=1)

    @staticmethod
    def parse(text: str) -> Owner | None:
        fields = parse_object(text)
        client, job, namespace, uid = (fields.get(name) for name in ("client", "job", "job_namespace", "job_uid"))
        if not all(isinstance(name, str) for name in (client, job, namespace, uid)):
            return None
        return Owner(str(client), str(job), str(namespace), str(uid), fields.get("retained") is True)


@dataclass(frozen=True, slots=True)
class ClientStart:
    """One start of a client, which is recorded before it happens.

    A client whose token differs from the recorded token must not run.

    Attributes:
        number: Counts the starts from 1.
        digest: A hash of the command and its settings.
        failures: The number of consecutive failed starts before this start.
        last: The exit code of the previous start.
        stopping: The Unix time since which the client is meant to stop.
        job: The scheduler's ID of the client's job, once it is known.
        refused: The reason, if the scheduler refuses the job.
        words: The message, if the scheduler refuses the job.
        cancelled: When the job was last cancelled, although the client may have had work to send.
        stalled: How many Slurm jobs before this one have reached their time limit since the last progress.
        outlet: The outlet's HOST:PORT, if the Slurm job reads it from the client's folder when it starts.
        moved: When ``outlet`` was last changed.
    """

    token: str
    number: int
    started: float
    server: ServerAddress
    digest: str
    failures: int = 0
    last: int | None = None
    stopping: float | None = None
    job: str = ""
    refused: str = ""
    words: str = ""
    cancelled: float | None = None
    stalled: int = 0
    outlet: str = ""
    moved: float | None = None

    def text(self) -> str:
        return json.dumps(dataclasses.asdict(self), indent=1)

    @staticmethod
    def parse(text: str) -> ClientStart | None:
        """Ignores fields that a later version has added. A client whose record cannot be read would be started
        twice."""
        fields = parse_object(text)
        known = {field.name for field in dataclasses.fields(ClientStart)}
        try:
            values = {name: value for name, value in fields.items() if name in known}
            values["server"] = ServerAddress(**fields["server"])
            return ClientStart(**values)
        except KeyError, TypeError:
            return None


def parse_object(text: str) -> dict[str, Any]:
    """Parses a JSON object. The user's code may have written anything into it, so other text counts as empty."""
    try:
        fields = json.loads(text)
    except ValueError, RecursionError:
        return {}
    return fields if isinstance(fields, dict) else {}
