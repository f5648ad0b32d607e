"""Builds the demo's images, and pushes them. Without a release, no base image is pulled: see `umbel_cluster.base`."""

import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

from umbel_cluster import images
from umbel_cluster.registry import Uploader
from umbel_cluster.tools import CHECKOUT, ClusterError, installed

from umbel.errors import CliError
from umbel.images.builder import Builder, registry_of

from .target import Registry, own_architecture

FILES = CHECKOUT / "hack/demo"
Images = dict[str, str]  # each image's reference by digest, under its name in `BUILDS`


def prometheus() -> Path:
    """Returns the archive of an image with this machine's Prometheus."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary, "prometheus")
        (folder / "files/usr/bin").mkdir(parents=True)
        shutil.copy(installed("prometheus"), folder / "files/usr/bin")
        # Debian keeps the web pages outside the program, with links to its packages of JavaScript.
        if (pages := Path("/usr/share/prometheus")).is_dir():
            unused = shutil.ignore_patterns("*.map", "*.gz", "unpacked", "packed")  # the last two: 200 MB of time zones
            shutil.copytree(pages, folder / "files" / pages.relative_to("/"), ignore=unused)
        for path in (folder / "files").rglob("*"):
            path.chmod(0o755)  # whatever the umask is
        (folder / "Containerfile").write_text("ARG BASE\nFROM ${BASE}\nCOPY files/ /\n")
        return images.example(folder)


BUILDS: dict[str, Callable[[], Path]] = {
    "client": images.client,  # no pod of the demo runs it, but `umbel build` takes it as its base
    "control": images.control,
    "analysis": images.analysis,
    "training": lambda: images.example(FILES / "training"),
    "prometheus": prometheus,
}


def to_own_registry(registry: Registry) -> Images:
    """Publishes the images in the registry of `make cluster`."""
    uploader = Uploader(registry.address)
    return _publish(registry, lambda archive, name: uploader.push(archive, name.partition("/")[2], images.VERSION))


def to_users_registry(registry: Registry) -> Images:
    """Publishes the images with buildah, which knows the user's logins and certificates."""
    options = ["--tls-verify=false"] if registry.plain_http else []
    options += [f"--authfile={registry.login}"] if registry.login else []

    def push(archive: Path, name: str) -> str:
        try:
            return images.push(archive, f"{name}:{images.VERSION}", options)
        except ClusterError as error:
            said = ": ".join(str(error).rpartition("\n")[2].split(": ")[-2:])  # the end of a long chain of causes
            remedy = "check the name, and if it has a password, give LOGIN=FILE from `buildah login --authfile FILE`"
            if "server gave HTTP response to HTTPS client" in said:
                remedy = "it has no TLS, so give PLAIN_HTTP=1"
            raise ClusterError(f"REGISTRY={registry.address}: {name} was not pushed: {said}; {remedy}") from error

    return _publish(registry, push)


def on_release(registry: Registry) -> Images:
    """Builds only the training job's image, on the release's client image, with the user's Docker or podman."""
    base, repository = registry.name_released("client"), f"{registry.prefix}/umbel-training"
    image = f"{repository}:{images.VERSION}"
    try:
        builder = Builder.find(plain_http=registry_of(registry.address) if registry.plain_http else "")
        if not builder.find_id(base) and builder.is_absent_from_registry(base):
            raise CliError(f"it has no {base}; name the REGISTRY of `make release`, and check out its version's tag")
        _build_training_image(builder, image, base)
        if (built_for := builder.architecture(image)) != own_architecture():
            remedy = f'make one with `make release OPTIONS="--build-option=--platform=linux/{own_architecture()}"`'
            raise CliError(f"its images are for {built_for}, but the nodes are {own_architecture()}; {remedy}")
        return {"control": registry.name_released("control"), "training": f"{repository}@{builder.push(image)}"}
    except CliError as error:
        raise ClusterError(f"RELEASE={registry.release}: {error}") from error


def _build_training_image(builder: Builder, image: str, base: str) -> None:
    """Builds a copy whose files everybody may read, since Docker's classic builder has no COPY --chmod."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(shutil.copytree(FILES / "training", Path(temporary, "training")))
        for file in folder.glob("*.*"):
            file.chmod(0o644)
        containerfile = folder / "Containerfile"
        containerfile.write_text(containerfile.read_text("utf-8").replace("--chmod=644 ", ""), "utf-8")
        builder.build(image, containerfile, folder, {"BASE": base})


def _publish(registry: Registry, push: Callable[[Path, str], str]) -> Images:
    """``push`` takes an archive and a repository, and returns the digest that the image has there."""
    published = {}
    for name, build in BUILDS.items():
        repository = f"{registry.prefix}/umbel-{name}"
        published[name] = f"{repository}@{push(build(), repository)}"
    return published
