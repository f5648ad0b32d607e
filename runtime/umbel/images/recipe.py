"""Writes the Containerfile of a job's folder, and tells what an existing one expects."""

import hashlib
import re
from collections.abc import Mapping
from importlib import resources
from pathlib import Path
from string import Template

from umbel.common import files
from umbel.images import context

CLIENT_IMAGE = "umbel-client"
EARLIER = "UMBEL_EARLIER"  # an argument of the template
FILES = ("Containerfile", ".dockerignore")  # podman and buildah read Docker's ignore file too
IGNORE_HEADING = b"# What stays out of the image"  # begins the ignore file of every release
# compat(0.11): the SHA-256 of that release's Containerfile.
EARLIER_TEMPLATES = ("e102aee59d3acd96124e4af1307f7cc6bab01277bcc314f41f5b9e14c7ef3640",)


def find(folder: Path) -> Path | None:
    return next((folder / name for name in ("Containerfile", "Dockerfile") if (folder / name).is_file()), None)


def write(folder: Path) -> Path:
    """Returns the Containerfile, which is written if it is missing. It copies the whole folder, so Umbel's ignore
    patterns are put in front of those of an existing ignore file. Raises OSError."""
    containerfile, ignored = (folder / name for name in FILES)
    patterns = _template(ignored)
    own = ignored.read_bytes() if files.exists(ignored) else b""
    if IGNORE_HEADING not in own:
        files.replace(ignored, patterns + (b"\n" + own if own else b""))
    if not containerfile.exists():
        containerfile.write_bytes(_template(containerfile))
    return containerfile


def update(containerfile: Path) -> bool:
    """Replaces an earlier release's template that has no edits. Returns whether it did. Raises OSError."""
    is_outdated = hashlib.sha256(containerfile.read_bytes()).hexdigest() in EARLIER_TEMPLATES
    if is_outdated:
        containerfile.write_bytes(_template(Path(FILES[0])))
    return is_outdated


def default_rules() -> list[context.Rule]:
    """Returns the rules of the ignore file's template. They apply to every build, before the folder's own."""
    return context.parse_rules(_template(Path(FILES[1])).decode())


def _template(path: Path) -> bytes:
    return (resources.files("umbel.images") / f"{path.name.lstrip('.')}.template").read_bytes()


def takes_client_image(containerfile: Path) -> bool:
    """Whether the Containerfile leaves its base to `umbel build`."""
    return _has_line(containerfile, rf"ARG BASE(={CLIENT_IMAGE})?\s*$")


def expects_umbel_in_base(containerfile: Path) -> bool:
    """Whether the Containerfile says that its base is the client image. Any other may install Umbel itself."""
    return _has_line(containerfile, rf"ARG BASE={CLIENT_IMAGE}\s*$")


def takes_earlier_image(containerfile: Path) -> bool:
    """Whether the Containerfile can reuse the weights of the job's last image."""
    return _has_line(containerfile, rf"ARG {EARLIER}\b")


def is_template(containerfile: Path) -> bool:
    """Whether it is this release's template, without edits."""
    return containerfile.read_bytes() == _template(Path(FILES[0]))


def list_bases(containerfile: Path, arguments: Mapping[str, str]) -> list[str]:
    """Returns the images that the Containerfile's stages start from, given these build arguments.

    A name keeps any variable that is not of the form ``$NAME`` or ``${NAME}``. No builder has an image of such a name.
    """
    text = re.sub(r"\\[ \t]*\n", " ", containerfile.read_text("utf-8", "replace"))
    values: dict[str, str] = {}
    for name, default in re.findall(r"(?im)^\s*ARG\s+(\w+)=?(\S*)", text):
        values.setdefault(name, arguments.get(name) or Template(default.strip("\"'")).safe_substitute(values))
    stages = {"scratch"}
    bases = []
    for source, stage in re.findall(r"(?im)^\s*FROM\s+(?:--\S+\s+)*(\S+)(?:[ \t]+AS[ \t]+(\S+))?[ \t]*$", text):
        image = Template(source.strip("\"'")).safe_substitute(values)
        if image.lower() not in stages:
            bases.append(image)
        stages.add(stage.lower())
    return bases


def _has_line(containerfile: Path, beginning: str) -> bool:
    return re.search(f"^{beginning}", containerfile.read_text("utf-8", "replace"), re.MULTILINE) is not None
