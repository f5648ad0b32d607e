"""Calls a container engine, with the environment of this process, and so with the engine's own login."""

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from umbel.errors import UmbelError
from umbel_operator.agent.backends.container import command_line, remedies
from umbel_operator.agent.backends.container.command_line import LABEL, Abilities, User
from umbel_operator.agent.backends.container.spec import AWAITED_GPUS, CLAIMED_GPUS, SPEC, STARTED, ContainerSpec
from umbel_operator.agent.backends.local import process_table
from umbel_operator.agent.settings.engines import IMAGE_ID, kind_of
from umbel_operator.api.names import short_hash

FIELD = "process.container.program"
IMAGE_USER = 65532  # as in a pod
LIMITS = ("cpu", "memory")
ANSWER_SECONDS = 120.0


class EngineError(UmbelError):
    """The engine is missing, or refuses. The message is one line for the silo's administrator."""


class UnusableEngine(EngineError):
    """The program that the site file names cannot serve as the engine. ``fault`` lacks the name of that field."""

    def __init__(self, fault: str) -> None:
        super().__init__(f"{FIELD}: {fault}")
        self.fault = fault


def container_user() -> User:
    """Returns the agent's own user, unless that is root."""
    groups = tuple(sorted(set(os.getgroups()) - {0, os.getegid()}))
    if os.geteuid() == 0:
        return User(IMAGE_USER, IMAGE_USER, groups)
    return User(os.geteuid(), os.getegid(), groups)


def identifier_of(folder: Path) -> str:
    """Returns the value of the label that only this folder's container has."""
    return short_hash(str(folder))


def require_program(program: str) -> None:
    """Checks that the engine's program can be run.

    Raises:
        EngineError: If the program is missing or not executable.
    """
    if shutil.which(program) is None:
        raise UnusableEngine(f"{program} cannot be run here; install it, or specify its absolute path")


def ask_abilities(program: str) -> Abilities:
    """Asks the engine what it can do for the agent's user.

    Raises:
        EngineError: If the engine is missing, fails or is not recognized, or if Apptainer would run as root.
    """
    require_program(program)
    if kind_of(program) == "apptainer":
        if os.geteuid() == 0:
            raise UnusableEngine("Apptainer would run a job's code as root; run the agent as an ordinary user")
        _call(program, "--version")
        return Abilities("apptainer", rootless=True)
    try:
        return _read_abilities(program, json.loads(_call(program, "info", "--format={{json .}}")))
    except ValueError, KeyError, TypeError:
        raise UnusableEngine(f"`{program} info` returned output that matches neither podman nor Docker") from None


def _read_abilities(program: str, info: Mapping[str, Any]) -> Abilities:
    """Reads only what decides the command line: an engine starts nothing with an option that it does not accept."""
    if "host" in info:  # podman, which some distributions also install under the name docker
        host = info["host"]
        rootless = host["security"]["rootless"]
        can_limit = not rootless or host["cgroupVersion"] == "v2"
        limits = set(LIMITS).intersection(host["cgroupControllers"] or ()) if can_limit else set()
        keeps_groups = not rootless or host["ociRuntime"]["name"] == "crun"
        return Abilities("podman", rootless, frozenset(limits), keeps_groups)
    if info.get("ServerErrors"):
        raise _refusal(program, info["ServerErrors"][0])
    if "name=rootless" in (info["SecurityOptions"] or ()):
        raise UnusableEngine("in rootless Docker, only a container's root can use your files; use podman")
    supported = {"cpu": info["CpuCfsQuota"], "memory": info["MemoryLimit"]}
    return Abilities("docker", limits=frozenset(name for name, works in supported.items() if works))


def pull_command(spec: ContainerSpec, engine: Abilities) -> Sequence[str]:
    """Returns the command that fetches the image; nothing if the engine has it."""
    if engine.kind == "apptainer":
        # `apptainer pull` would write a second copy beside the one in its cache.
        return () if spec.image.startswith("/") else command_line.apptainer_dry_run(spec, engine)
    try:
        _call(spec.program, "image", "inspect", "--", spec.image)
    except EngineError:
        if IMAGE_ID.fullmatch(spec.image):
            remedy = f"load it, or look up the correct ID with `{spec.program} images --no-trunc`"
            raise EngineError(f"process.container.images: there is no image {spec.image}; {remedy}") from None
        return spec.program, "pull", "--", spec.image
    return ()


def read_image_variables(spec: ContainerSpec, engine: Abilities) -> dict[str, str] | None:
    """Returns None for Apptainer, whose images set theirs by scripts. Raises EngineError."""
    if engine.kind == "apptainer":
        return None
    answer = _call(spec.program, "image", "inspect", "--format={{json .Config.Env}}", "--", spec.image)
    try:
        return {name: value for name, _, value in (line.partition("=") for line in json.loads(answer) or ())}
    except ValueError, TypeError, AttributeError:
        return None


def with_tried_limits(spec: ContainerSpec, engine: Abilities) -> Abilities:
    """Apptainer does not say whether it can limit a container for this user, which takes cgroups v2 and a session of
    systemd. So each limit is tried, once the image is there."""
    if engine.kind != "apptainer":
        return engine
    working = set()
    for name in LIMITS:
        with contextlib.suppress(EngineError):
            _call(*command_line.apptainer_dry_run(spec, replace(engine, limits=frozenset([name]))))
            working.add(name)
    return replace(engine, limits=frozenset(working))


def list_images(program: str) -> list[str]:
    """Returns the names of the engine's images, the newest first. Raises EngineError."""
    if kind_of(program) == "apptainer":  # whose cache keeps no names
        return []
    names = _call(program, "images", "--digests", "--format={{.Repository}}@{{.Digest}} {{.Repository}}:{{.Tag}}")
    return [name for name in names.split() if "<none>" not in name and not name.endswith(("@", ":"))]


class StoredImage(NamedTuple):
    """An image in the store of podman or Docker. ``size`` is in bytes, and includes layers that it shares."""

    size: int
    has_containers: bool


def inspect_image(program: str, image: str) -> StoredImage | None:
    """Returns None if the engine does not have the image. Raises EngineError."""
    fields = _call(program, "image", "inspect", "--format={{.Id}} {{.Size}}", "--", image, check=False).split()
    if not fields:
        return None
    containers = _call(program, "ps", "--all", "--quiet", f"--filter=ancestor={fields[0]}")
    return StoredImage(int(fields[1]), bool(containers.strip()))


def remove_image(program: str, image: str) -> None:
    """Removes this name of an image, and the image unless it has another name. Raises EngineError."""
    _call(program, "rmi", "--", image)


def runs_container(program: str, folder: Path, command_pid: int) -> bool:
    """Whether the engine's command has got as far as the container's first process."""
    if kind_of(program) == "apptainer":
        # It keeps no list of containers. Their process 1 is a child of the command.
        children = (entry.pid for entry in process_table.all_processes() if entry.parent == command_pid)
        return any(process_table.command(pid)[:1] == ["appinit"] for pid in children)
    try:
        return bool(_call(program, "ps", "--quiet", f"--filter=label={LABEL}={identifier_of(folder)}").strip())
    except EngineError:  # podman does not answer while it copies an image
        return False


def remove_container(folder: Path) -> None:
    """Removes the folder's container, if it has one, and then its spec. Raises EngineError or OSError.

    A container of podman or Docker outlives the command that has started it. One of Apptainer is that command's child.
    """
    try:
        program = ContainerSpec.read(folder).program
    except FileNotFoundError:
        return
    if kind_of(program) != "apptainer" and shutil.which(program):
        listing = ("ps", "--all", "--quiet", f"--filter=label={LABEL}={identifier_of(folder)}")
        containers = _call(program, *listing).split()
        if containers:
            # podman's `rm --force` would first wait ten seconds. Either call fails if `--rm` has been faster.
            _call(program, "kill", *containers, check=False)
            _call(program, "rm", "--force", "--volumes", *containers, check=False)
            if _call(program, *listing).split():
                raise _refusal(program, f"the container {containers[0]} is still there after `rm --force`")
    for name in (STARTED, AWAITED_GPUS, CLAIMED_GPUS, SPEC):
        (folder / name).unlink(missing_ok=True)


def _call(program: str, *arguments: str, check: bool = True) -> str:
    """Returns the output. Raises EngineError."""
    try:
        done = subprocess.run(
            [program, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=ANSWER_SECONDS,
            env=command_line.engine_environment(os.environ),
        )
    except subprocess.TimeoutExpired:
        raise _refusal(program, f"no answer in {ANSWER_SECONDS:g} s") from None
    except OSError as error:
        raise _refusal(program, str(error.strerror)) from None
    if check and done.returncode:
        raise _refusal(program, done.stderr.strip() or f"exit code {done.returncode}")
    return done.stdout


def _refusal(program: str, cause: str) -> EngineError:
    fault = f"{program} does not work for the agent's user"
    return UnusableEngine(remedies.explain(fault, cause, "repair its installation"))
