"""Reads what a job's client has left in the silo: its log, its state, and the files that the job's code has saved."""

import inspect
import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Protocol

from umbel.common import kept_log
from umbel.common.contracts import kept_files
from umbel.common.files import open_untrusted
from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.audit import entries
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.snapshots.on_disk import observe_snapshot
from umbel_operator.agent.storage import directory, file_sender
from umbel_operator.agent.storage.audit_parts import RecordStore, read_if_allowed
from umbel_operator.agent.storage.reading_pods import find_agent_image, reader_settings
from umbel_operator.agent.values import queue_time
from umbel_operator.agent.values.federatedclient import CLIENT
from umbel_operator.agent.values.printable import printable
from umbel_operator.agent.values.snapshot_messages import Outcome, TakenSnapshot, decode_outcome
from umbel_operator.agent.values.snapshot_state import OUTCOME, SNAPSHOT_FOR
from umbel_operator.api import names
from umbel_operator.api.conditions import PULL_ERRORS
from umbel_operator.kube import volume_reader

START_ERRORS = (*PULL_ERRORS, "CreateContainerConfigError", "CreateContainerError", "RunContainerError", "StartError")
PLAIN_IMAGE = "python:3.14-slim"


class NoClientState(CliError):
    """The silo has no state of a job, as before it has taken part."""


@dataclass(frozen=True, slots=True)
class ClientChoice:
    """A job's client, as the administrator names it.

    Attributes:
        uid: A prefix of the job's uid.
        image: The image of the pod that reads a volume, if not the job's own image.
    """

    job: str
    uid: str = ""
    image: str = ""

    def pick[Found](self, by_uid: Mapping[str, Found], where: str, is_retained: Callable[[Found], bool]) -> Found:
        """Returns the one that is meant, of those that have the job's name. Without a uid, a job that still exists
        comes before the retained state of deleted ones. Raises CliError."""
        matching_uids = sorted(uid for uid in by_uid if uid.startswith(self.uid))
        if not matching_uids:
            remedy = (
                "specify the agent's --site, --backend and --namespace; a deleted job's state is kept only with "
                "retainState, until it is pruned"
            )
            raise NoClientState(f"{self.job}: no state of this job in {where}; {remedy}")
        existing = [uid for uid in matching_uids if not is_retained(by_uid[uid])]
        if len(existing) == 1 and not self.uid:
            return by_uid[existing[0]]
        if len(matching_uids) > 1:
            listed = ", ".join(uid[:8] for uid in matching_uids)
            raise CliError(f"{self.job}: several jobs had that name: {listed}; select one with --uid")
        return by_uid[matching_uids[0]]


class KeptFiles(Protocol):
    """The files of one client. Its methods raise CliError, such as NoClientState, besides the errors of a store."""

    async def copy_log(self, into: BinaryIO) -> int:
        """Copies the log of all starts, and returns its size."""
        ...

    async def explain_missing_snapshot(self) -> str:
        """Says why the client has no snapshot of its database; "" if it has one, or none was begun."""
        ...

    async def explain_stuck_pod(self) -> str:
        """Says in the cluster's own words, which the hub never gets, why the client's pod does not start; else ""."""
        ...

    async def copy_state(self, paths: Sequence[str], into: BinaryIO) -> int:
        """Copies those of these files of the state that exist, one after the other, and returns their size."""
        ...

    async def send_saved_files(self, write: Callable[[bytes], object], *, content: bool) -> None:
        """Writes the stream that `file_sender` describes."""
        ...

    async def read_queue_seconds(self) -> float:
        """Returns how long the client has waited in the silo's queue, over all its starts."""
        ...


@dataclass(frozen=True, slots=True)
class FilesInFolder:
    """The `KeptFiles` in the client's folder of the state directory."""

    state: directory.StateDirectory
    choice: ClientChoice

    async def copy_log(self, into: BinaryIO) -> int:
        folder = self._find_folder()
        return sum(_copy_file(folder / name, into) for name in kept_log.parts(directory.LOG))

    async def explain_missing_snapshot(self) -> str:
        folder = self._find_folder()
        try:
            state = observe_snapshot(folder)
        except OSError as error:
            raise CliError(f"{folder}: cannot be read ({error.strerror})") from None
        return _explain_outcome(state.outcome) if state else ""

    async def explain_stuck_pod(self) -> str:
        return ""

    async def copy_state(self, paths: Sequence[str], into: BinaryIO) -> int:
        state = self._find_folder() / directory.STATE
        return sum(_copy_file(state / path, into) for path in paths)

    async def send_saved_files(self, write: Callable[[bytes], object], *, content: bool) -> None:
        state = self._find_folder() / directory.STATE
        file_sender.send_files(str(state), kept_files.FOLDER, kept_files.COPIES, write, content=content)

    async def read_queue_seconds(self) -> float:
        folder = self._find_folder()
        try:
            return directory.read_queue_time(folder).seconds
        except OSError as error:
            raise CliError(f"{folder}: cannot be read ({error.strerror})") from None

    def _find_folder(self) -> Path:
        try:
            folders_by_uid = {
                kept.owner.job_uid: kept for kept in self.state.all() if kept.owner.job == self.choice.job
            }
        except OSError as error:
            kind = NoClientState if isinstance(error, FileNotFoundError) else CliError
            raise kind(
                f"{self.state.path}: cannot be read ({error.strerror}); specify the agent's --state-dir"
            ) from None
        folders_by_uid = {
            uid: kept for uid, kept in folders_by_uid.items() if not os.path.exists(kept.folder / directory.PRUNED)
        }
        return self.choice.pick(folders_by_uid, str(self.state.path), lambda kept: kept.owner.retained).folder


def _is_retained(claim_metadata: kube.Object) -> bool:
    return names.RETAINED in claim_metadata["labels"]


def _explain_outcome(outcome: Outcome | None) -> str:
    if isinstance(outcome, TakenSnapshot):
        return ""
    if outcome is None:
        return "the query for its snapshot has not finished"
    return f"the query for its snapshot has failed: {printable(outcome.message)}"


def _find_complaint(status: kube.Object) -> str:
    """Returns why a Deployment has no pod, a pod no node, or a container no process; else ""."""
    for condition in status.get("conditions") or ():
        if (condition["type"], condition["status"]) in (("ReplicaFailure", "True"), ("PodScheduled", "False")):
            return str(condition.get("message", ""))
    for container in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
        state = container.get("state") or {}
        if "running" not in state:
            for phase in (*state.values(), *(container.get("lastState") or {}).values()):
                if phase.get("reason") in START_ERRORS:
                    return str(phase.get("message", ""))
    return ""


def _copy_file(path: Path, into: BinaryIO) -> int:
    """Returns the size. The job's code can write there, so no link is followed and no pipe is waited for."""
    try:
        with open(path, "rb", opener=open_untrusted) as file:
            shutil.copyfileobj(file, into)
            return file.tell()
    except FileNotFoundError:
        return 0
    except OSError as error:
        raise CliError(f"{path}: cannot be copied ({error.strerror})") from None


@dataclass(frozen=True, slots=True)
class FilesOnVolume:
    """The `KeptFiles` on the client's claim, which is read through a pod."""

    api: kube.Kube
    namespace: str
    site: SiteFile
    record: RecordStore
    choice: ClientChoice

    async def copy_log(self, into: BinaryIO) -> int:
        if not (await self._find_state()).get("spec", {}).get("volumeName"):
            return 0  # no client has had the volume, and a pod that reads it might wait in vain
        return await self.copy_state(kept_log.parts(kept_log.CLIENT), into)

    async def explain_missing_snapshot(self) -> str:
        # Most clients get the claim for their state only after their snapshot, so either claim can be the only one.
        of_snapshots = f"{names.SILO}={self.site.silo},{SNAPSHOT_FOR}={self.choice.job}"
        by_uid: dict[str, kube.Object] = {}
        for selector in (self._of_job, of_snapshots):
            for claim in await self.api.list(kube.PVC, self.namespace, selector=selector):
                by_uid[claim["metadata"]["labels"][names.JOB_UID]] = claim["metadata"]
        metadata = self.choice.pick(by_uid, f"namespace {self.namespace}", _is_retained)
        if SNAPSHOT_FOR not in metadata["labels"]:
            return ""
        return _explain_outcome(decode_outcome((metadata.get("annotations") or {}).get(OUTCOME, "")))

    async def explain_stuck_pod(self) -> str:
        for kind in (kube.DEPLOYMENT, kube.POD):
            for obj in await self.api.list(kind, self.namespace, selector=f"{self._of_job},{names.JOB_UID}"):
                meta = obj["metadata"]
                if "deletionTimestamp" in meta or not meta["labels"][names.JOB_UID].startswith(self.choice.uid):
                    continue
                status = obj.get("status") or {}
                complaint = _find_complaint(status)
                if complaint:
                    return f"the cluster says: {printable(complaint)}"
                if status.get("phase") == "Pending":
                    return f"its pod is pending; `kubectl -n {self.namespace} describe pod {meta['name']}` shows why"
        return ""

    async def copy_state(self, paths: Sequence[str], into: BinaryIO) -> int:
        async with volume_reader.output(self.api, await self.find_claim(), volume_reader.printing(*paths)) as blocks:
            return sum([into.write(block) async for block in blocks])

    async def send_saved_files(self, write: Callable[[bytes], object], *, content: bool) -> None:
        command = make_pod_command(volume_reader.ROOT, content=content)
        async with volume_reader.output(self.api, await self.find_claim(), command) as blocks:
            async for block in blocks:
                write(block)

    async def read_queue_seconds(self) -> float:
        annotations = (await self._find_state())["metadata"].get("annotations") or {}
        return queue_time.QueueTime.parse(annotations.get(queue_time.ANNOTATION, "")).seconds

    async def find_claim(self) -> volume_reader.VolumeClaim:
        api = self.api
        namespace = self.namespace
        meta = (await self._find_state())["metadata"]
        job_selector = f"{self._of_job},{names.JOB_UID}={meta['labels'][names.JOB_UID]}"
        deployments = await api.list(kube.DEPLOYMENT, namespace, selector=job_selector)
        images = (each["spec"]["template"]["spec"]["containers"][0]["image"] for each in deployments)
        agent_image = "" if self.choice.image else await find_agent_image(api, namespace)
        image = self.choice.image or next(images, "") or agent_image
        if not image:
            raise await self._explain_missing_image(meta["labels"][names.JOB_UID])
        user = next(iter(await api.list(kube.POD, namespace, selector=job_selector)), None)
        labels = {CLIENT: meta["labels"][CLIENT]}  # the job's image must stay behind the client's NetworkPolicy
        return volume_reader.VolumeClaim(
            name=meta["name"],
            namespace=namespace,
            image=image,
            pod=reader_settings(self.site),
            user=user,
            labels=labels,
            small_image="" if image == agent_image else agent_image,
        )

    @property
    def _of_job(self) -> str:
        return f"{names.SILO}={self.site.silo},{names.JOB}={self.choice.job}"

    async def _find_state(self) -> kube.Object:
        """Returns the claim with the client's state."""
        claims = await self.api.list(kube.PVC, self.namespace, selector=self._of_job)
        by_uid: dict[str, kube.Object] = {each["metadata"]["labels"][names.JOB_UID]: each for each in claims}
        return self.choice.pick(by_uid, f"namespace {self.namespace}", lambda claim: _is_retained(claim["metadata"]))

    async def _explain_missing_image(self, uid: str) -> CliError:
        """A client's NetworkPolicy is removed with its Deployment. The job's image could then send the volume's content
        anywhere, so only the administrator may choose to run it."""
        job = self.choice.job
        audit_chain = await read_if_allowed(self.record)
        recorded = audit_chain.entries if audit_chain else []
        allowed = [entry["image"] for entry in recorded if entry["audit"] == entries.ALLOWED and entry["uid"] == uid]
        image_hint = f"is {printable(allowed[-1])}" if allowed else f"is listed by `umbel agent audit --job {job}`"
        return CliError(
            f"{job}: its client was removed or has not started, so no NetworkPolicy confines the pod that reads its "
            f"volume; set --image to a trusted image that has sh and python3, such as {PLAIN_IMAGE}. The job's own "
            f"image {image_hint}"
        )


def make_pod_command(volume: str, *, content: bool) -> list[str]:
    """Returns a command that runs `file_sender`. With -I, Python imports none of the job's modules in place of its
    own."""
    arguments = [volume, kept_files.FOLDER, kept_files.COPIES, "copy" if content else "list"]
    return ["python3", "-I", "-c", inspect.getsource(file_sender), *arguments]
