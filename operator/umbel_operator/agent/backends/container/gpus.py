"""Shares the machine's GPUs among the clients and trials of one agent.

A container's claim is a file beside its spec. Both are removed only when the container is gone, so a claim also holds
after the agent or the runner was killed.
"""

import contextlib
import fcntl
import json
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from xml.etree import ElementTree

from umbel.errors import CliError
from umbel.manifest import document
from umbel.manifest.errors import JobError
from umbel.manifest.yaml_io import BoundedLoader
from umbel_operator.agent.backends.container.command_line import AMD, NVIDIA, Gpus, requested_gpus
from umbel_operator.agent.backends.container.spec import CLAIMED_GPUS, SPEC, ContainerSpec
from umbel_operator.agent.storage.directory import TRIAL_LOCK, TRIALS, write
from umbel_operator.agent.storage.locks import is_locked

CDI_FOLDERS = (Path("/etc/cdi"), Path("/var/run/cdi"))
DRM = Path("/sys/class/drm")
AMD_VENDOR = "0x1002"
ANSWER_SECONDS = 60.0


def find_gpus(resource: str) -> list[str]:
    """Returns the numbers of the machine's GPUs of this kind."""
    numbers = _ask_nvidia_smi() if resource == NVIDIA else []
    numbers = numbers or sorted({name for name in _read_cdi_names(resource) if name.isdecimal()}, key=int)
    if not numbers and resource == AMD:
        vendors = [file.read_text().strip() for file in DRM.glob("renderD*/device/vendor")]
        return _first_gpus(vendors.count(AMD_VENDOR))
    return numbers


def split_own_from_others(own: Gpus) -> tuple[Gpus, list[str]]:
    """For Apptainer, which hands a container all GPUs or none. Returns the ``own`` ones by their UUIDs, and the device
    files of the others. Once those are covered, CUDA counts only the rest, so a number would name the wrong GPU.

    Nothing is split off unless all of ``own`` are whole GPUs that nvidia-smi describes.
    """
    device_files = _read_device_files() if NVIDIA in own else {}
    uuid_by_number = {str(number): uuid for number, uuid in enumerate(device_files)}
    own_uuids = [uuid_by_number.get(name, name) for name in own.get(NVIDIA, ())]
    others = [file for uuid, file in device_files.items() if uuid not in own_uuids]
    if not others or not device_files.keys() >= set(own_uuids):
        return own, []
    return {**own, NVIDIA: own_uuids}, [file for file in others if os.path.exists(file)]


def _read_device_files() -> dict[str, str]:
    """Returns them by UUID, in the order of the GPUs' numbers. A device file's own number can differ from that."""
    try:
        described = ElementTree.fromstring(_call_nvidia_smi("-q", "-x"))
    except ElementTree.ParseError:
        return {}
    return {gpu.findtext("uuid", ""): f"/dev/nvidia{gpu.findtext('minor_number')}" for gpu in described.findall("gpu")}


def _ask_nvidia_smi() -> list[str]:
    return [word for word in _call_nvidia_smi("--query-gpu=index", "--format=csv,noheader").split() if word.isdecimal()]


def _call_nvidia_smi(*arguments: str) -> str:
    """Returns "" if it is missing or fails."""
    command = ["nvidia-smi", *arguments]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=ANSWER_SECONDS).stdout
    except OSError, subprocess.SubprocessError:
        return ""


def _read_cdi_names(resource: str) -> Iterator[str]:
    for file in (file for folder in CDI_FOLDERS for pattern in ("*.yaml", "*.json") for file in folder.glob(pattern)):
        with contextlib.suppress(JobError, KeyError, TypeError):  # the engine skips such a file too
            description = document.read(file, "", BoundedLoader)
            if description["kind"] == resource:
                yield from (str(device["name"]) for device in description["devices"])


def usable_gpus(spec: ContainerSpec) -> Gpus:
    """Returns the GPUs from which the container gets its own. Raises CliError if waiting would not help."""
    usable = {}
    for resource, count in requested_gpus(spec).items():
        # The engine may know GPUs that are not found here. Then all jobs take turns on the first ones.
        usable[resource] = list(spec.allowed_gpus) or find_gpus(resource) or _first_gpus(count)
        if count > len(usable[resource]):
            owner = "process.container.gpus lists" if spec.allowed_gpus else "this machine has"
            fault = f"the job requests {count} of {resource}, and {owner} {len(usable[resource])}"
            raise CliError(f"{fault}; the job's author must request fewer")
    return usable


def claim_gpus(folder: Path, state_dir: Path, requested: Mapping[str, int], usable: Gpus) -> Gpus | None:
    """Claims all that the folder's container requests, or else none and returns None. Raises OSError."""
    with (state_dir / "gpus.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        others = [_read_claim(file.parent) for file in state_dir.glob(f"*/*/{SPEC}") if file.parent != folder]
        claim: dict[str, Sequence[str]] = {}
        for resource, count in requested.items():
            busy = {gpu for other in others for gpu in other.get(resource, ())}
            claim[resource] = [gpu for gpu in usable[resource] if gpu not in busy][:count]
            if len(claim[resource]) < count:
                return None
        write(folder / CLAIMED_GPUS, json.dumps(claim))
    return claim


def _read_claim(folder: Path) -> Gpus:
    if folder.parent.name == TRIALS and not is_locked(folder.with_name(folder.name + TRIAL_LOCK)):
        return {}  # the trial's command is gone, as after a reboot
    try:
        return dict(json.loads((folder / CLAIMED_GPUS).read_text()))
    except FileNotFoundError, ValueError:
        return {}


def _first_gpus(count: int) -> list[str]:
    return [str(number) for number in range(count)]
