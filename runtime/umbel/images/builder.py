"""Builds, runs and pushes images with docker, podman or buildah. Logins and certificates are the builder's own."""

import contextlib
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO

from umbel.common.contracts.error_lines import find_container_error
from umbel.common.contracts.initial_fault import InitialFault
from umbel.errors import CliError
from umbel.images.requirements import NO_NETWORK

PROGRAMS = ("docker", "podman", "buildah")
AS_A_POD = ("--network=none", "--user=65532:65532", "--cap-drop=all")
JOB_FOLDERS = ("/app", "/opt")  # a Containerfile may have given these to the pod's user
_PART = r"[a-z0-9]+(?:[._-]+[a-z0-9]+)*"
REFERENCE = re.compile(rf"(?P<repository>{_PART}(?::[0-9]+)?(?:/{_PART})+)(?::\w[\w.-]{{0,127}})?", re.ASCII)
# How builders pass on a registry's answer that it has no such image. Docker's store of containerd says "not found".
ABSENT = r"manifest unknown|name unknown|unknown: (repository|artifact) \S+ not found|{image}:? not found"


class CodeFailed(CliError):
    """The job's own code has failed in its image."""


class BuilderFailed(CliError):
    """A build has failed in a step of the builder's own, such as a pull."""


class PushFailed(CliError):
    """A registry has not accepted an image.

    Attributes:
        cause: The builder's own error message.
    """

    def __init__(self, image: str, cause: str, remedy: str) -> None:
        super().__init__(f"{image} was not pushed: {cause}; {remedy}")
        self.cause = cause


@dataclass(frozen=True, slots=True)
class Builder:
    """A program that builds images. All methods raise CliError on failure.

    Attributes:
        program: The builder's command.
        kind: Which of `PROGRAMS` the command really is. The package podman-docker installs podman as `docker`.
        options: Extra options for the builder's `build`.
        plain_http: A registry that is reached without TLS.
    """

    program: str
    kind: str
    options: Sequence[str] = ()
    plain_http: str = ""

    @classmethod
    def find(cls, wanted: str | None = None, options: Sequence[str] = (), plain_http: str = "") -> Builder:
        """Returns the first builder that works. Docker's client is often installed without a running engine."""
        faults = []
        for program in (wanted,) if wanted else PROGRAMS:
            builder = cls(program, program, options, plain_http)
            if shutil.which(program) is None:
                faults.append(f"{program} is not installed")
            elif (info := builder._call("info")).returncode:
                faults.append(f"`{program} info` fails")
            elif program == "docker" and "buildahVersion" in info.stdout:  # `--version` repeats the command's name
                return replace(builder, kind="podman")
            else:
                return builder
        raise CliError(f"no image can be built: {', '.join(faults)}; install or start one of {', '.join(PROGRAMS)}")

    def build(
        self, image: str, containerfile: Path, context: Path, arguments: Mapping[str, str], code_remedy: str = ""
    ) -> None:
        """Builds the image, and shows the builder's output on stderr.

        Args:
            arguments: The build arguments. Empty values are left out.
            code_remedy: The advice to give if the job's own code fails.
        """
        base = arguments.get("BASE", "")
        command = [self.program, *self._build_words(image, containerfile, context, arguments)]
        last_lines: deque[str] = deque(maxlen=40)
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            for line in process.stdout or ():
                last_lines.append(line.decode(errors="replace"))
                sys.stderr.write(last_lines[-1])
        if process.returncode:
            output = "".join(last_lines)
            fault = find_container_error(output)
            values = InitialFault.read(output)
            if values and values.blames_app:
                raise CodeFailed(f"{containerfile.name}: the build failed: {fault}; {code_remedy}")
            if fault:
                raise CliError(f"{containerfile.name}: the build failed: {fault}")
            remedy = self._tls_remedy(base or image, output) or self._build_remedy(base)
            raise BuilderFailed(f"{containerfile.name}: the build failed, see above; {remedy}")

    def build_quietly(self, image: str, containerfile: Path, context: Path, arguments: Mapping[str, str]) -> None:
        """Builds a Containerfile of Umbel's own, whose steps would mean nothing to the user. Raises BuilderFailed."""
        done = self._call(*self._build_words(image, containerfile, context, arguments))
        if done.returncode:
            raise BuilderFailed(f"{image} was not built: {last_line(done.stderr)}")

    def refer_to_local(self, name: str, image_id: str) -> str:
        """Returns how FROM refers to an image in the store. podman and buildah may pull a name, and Docker's BuildKit
        takes no id."""
        return name if self.kind == "docker" else image_id

    def list_layers(self, image: str) -> list[str]:
        """Returns the SHA-256 of each uncompressed layer, from the lowest; none if the store lacks the image."""
        if self.kind == "buildah":
            done = self._call("inspect", "--type=image", "--format={{.OCIv1.RootFS.DiffIDs}}", image)
        else:
            done = self._call("image", "inspect", "--format={{.RootFS.Layers}}", image)
        digests = last_line(done.stdout).strip("[]").split()
        if done.returncode or not all(re.fullmatch("sha256:[0-9a-f]{64}", digest) for digest in digests):
            return []
        return [digest.removeprefix("sha256:") for digest in digests]

    def find_id(self, image: str) -> str:
        """Returns the id of an image in the builder's store; "" if it has none of that name."""
        if self.kind == "buildah":
            done = self._call("inspect", "--type=image", "--format={{.FromImageID}}", image)
        else:
            done = self._call("image", "inspect", "--format={{.Id}}", image)
        return "" if done.returncode else last_line(done.stdout)

    def pull(self, image: str, architecture: str = "") -> subprocess.CompletedProcess[str]:
        platform = [f"--platform=linux/{architecture}"] if architecture else []
        return self._call("pull", "--quiet", *platform, *self._tls_options(image), image)

    def is_absent_from_registry(self, image: str, architecture: str = "") -> bool:
        """Pulls the image, and returns whether its registry has answered that there is none. Any other failure gives
        False, and is left for the build to report."""
        done = self.pull(image, architecture)
        return bool(done.returncode and re.search(ABSENT.format(image=re.escape(image)), done.stderr))

    def architecture(self, image: str) -> str:
        """Returns the architecture that the image is labeled with, like amd64; "" if the builder does not tell."""
        if self.kind == "buildah":
            done = self._call("inspect", "--type=image", "--format={{.OCIv1.Architecture}}", image)
        else:
            done = self._call("image", "inspect", "--format={{.Architecture}}", image)
        return last_line(done.stdout)

    @contextlib.contextmanager
    def archive(self, image: str) -> Iterator[IO[bytes]]:
        """Yields the image as a stream in the format of `docker save`."""
        buildah = ("push", "--quiet", image, "docker-archive:/dev/stdout")
        # Given a name without a tag, Docker would save all images of the repository.
        is_ambiguous = self.kind == "docker" and ":" not in image.rpartition("/")[2]
        save = ("save", f"{image}:latest" if is_ambiguous else image)
        command = [self.program, *(buildah if self.kind == "buildah" else save)]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            yield process.stdout
            process.stdout.read()  # the archive's padding

    def run(
        self, image: str, command: Sequence[str], read_only: Sequence[str] = JOB_FOLDERS
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command as a pod would: offline, read-only but for /tmp, and not as root.

        Args:
            read_only: The folders to protect under buildah, which has no --read-only. They have to exist.
        """
        if self.kind != "buildah":
            confined = (*AS_A_POD, "--read-only", "--tmpfs=/tmp:rw,exec,mode=1777")
            return self._call("run", "--rm", *confined, f"--entrypoint={command[0]}", image, *command[1:])
        created = self._call("from", "--pull-never", "--quiet", f"--name=umbel-check-{secrets.token_hex(4)}", image)
        if created.returncode:
            return created
        container = last_line(created.stdout)
        mounts = [f"--mount=type=bind,from={image},source={path},target={path},ro" for path in read_only]
        try:
            confined = (*AS_A_POD, "--isolation=oci", "--mount=type=tmpfs,target=/tmp")  # chroot would keep the network
            return self._call("run", *confined, *mounts, container, "--", *command)
        finally:
            self._call("rm", container)

    def push(self, image: str, name: str = "") -> str:
        """Pushes an image, and returns the digest that it has in the registry.

        Args:
            image: The image's name in the builder's store.
            name: Another name to push it under. The store does not keep this name, which would prevent pruning.
        """
        with tempfile.NamedTemporaryFile("r") as file:
            if self.kind != "docker":
                destination = [f"docker://{name}"] if name else []
                done = self._call("push", f"--digestfile={file.name}", *self._tls_options(image), image, *destination)
            elif name:
                self._call("tag", image, name)
                try:
                    done = self._call("push", name)
                finally:
                    self._call("rmi", name)
            else:
                done = self._call("push", image)
            digests: list[str] = re.findall(r"sha256:[0-9a-f]{64}", Path(file.name).read_text() or done.stdout)
        if done.returncode or not digests:
            login = f"run `{self.program} login {registry_of(image)}`, and check that you may push there"
            remedy = self._tls_remedy(image, done.stderr) or login
            raise PushFailed(image, last_line(done.stderr), remedy)
        return digests[-1]

    def _build_words(self, image: str, containerfile: Path, context: Path, arguments: Mapping[str, str]) -> list[str]:
        return [
            *("build", *self._own_build_options(), *self._tls_options(arguments.get("BASE", ""))),
            *(f"--build-arg={name}={value}" for name, value in arguments.items() if value),
            *(*self.options, f"--tag={image}", f"--file={containerfile.absolute()}", str(context.absolute())),
        ]

    def _own_build_options(self) -> list[str]:
        # Without --force-rm, a failed step leaves its container. With buildah, so does a stage that has no steps.
        if self.kind == "buildah":
            return ["--layers", "--force-rm"]
        # Without --load, buildx's container driver keeps the image to itself. The legacy builder lacks the option.
        if self.kind == "docker" and "--load" in self._call("build", "--help").stdout:
            return ["--load"]
        return ["--force-rm"]

    def _tls_options(self, image: str) -> list[str]:
        """Returns the options for a registry without TLS. Docker has none: its daemon has a list of such registries."""
        plain = self.plain_http and registry_of(image) == self.plain_http
        return ["--tls-verify=false"] if plain and self.kind != "docker" else []

    def _build_remedy(self, base: str) -> str:
        """Returns what may help after a failed build. A login does not, if the base image is here."""
        if base and self.find_id(base):
            return NO_NETWORK
        login = f"run `{self.program} login`, or specify another image with --base"
        return f"if {base or 'its base image'} could not be pulled, {login}; {NO_NETWORK}"

    def _tls_remedy(self, image: str, output: str) -> str:
        """Returns what to do if the builder's ``output`` says that the image's registry has no TLS, and else ""."""
        if "server gave HTTP response to HTTPS client" not in output:
            return ""
        registry = registry_of(image)
        if self.kind == "docker":
            return f'{registry} has no TLS: add it to "insecure-registries" in daemon.json, and restart Docker'
        return f"{registry} has no TLS: use --plain-http"

    def _call(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [self.program, *words]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")


def registry_of(image: str) -> str:
    return image.partition("/")[0]


def last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2]
