"""Lists what is installed in an image, as a software bill of materials in the format CycloneDX.

It reads the image's layers, so `make release` needs no further program, and runs nothing in the image. It finds Python
packages, Debian packages, and a Python that was built from source. It does not look into the libraries inside a wheel.
"""

import email
import io
import json
import posixpath
import re
import tarfile
from collections.abc import Iterator, Mapping
from typing import IO, Any
from urllib.parse import quote

import zstandard

DPKG, SYSTEM = "var/lib/dpkg/status", "usr/lib/os-release"
METADATA, PYTHON = ".dist-info/METADATA", "/patchlevel.h"
WHITEOUT, OPAQUE = ".wh.", ".wh..wh..opq"  # a layer deletes a path, or all that a folder had before
ZSTD = b"\x28\xb5\x2f\xfd"

Files = dict[str, str]
Component = dict[str, Any]


def components(archive: IO[bytes]) -> list[Component]:
    """``archive``: the image as `docker save` writes it. Raises ValueError unless every layer was read."""
    files = _files(archive)
    found = {one["bom-ref"]: one for one in (*_python(files), *_debian(files))}
    return [found[reference] for reference in sorted(found)]


def document(repository: str, version: str, digest: str, parts: list[Component]) -> str:
    image = {"type": "container", "bom-ref": f"{repository}@{digest}", "name": repository, "version": version}
    head = {"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1}
    return json.dumps({**head, "metadata": {"component": image}, "components": parts}, indent=1) + "\n"


def _files(archive: IO[bytes]) -> Files:
    """Returns the files that describe packages, as a container sees them."""
    layers: dict[str, Files] = {}
    links: dict[str, str] = {}  # a repeated layer
    order: list[str] = []
    with tarfile.open(fileobj=archive, mode="r|") as tar:
        for member in tar:
            if member.issym():
                links[member.name] = posixpath.normpath(posixpath.join(member.name, "..", member.linkname))
            elif not member.isfile() or (content := tar.extractfile(member)) is None:
                continue
            elif member.name == "manifest.json":
                order = json.load(content)[0]["Layers"]
            elif (layer := _layer(content)) is not None:
                layers[member.name] = layer
    files: Files = {}
    for name in order or ["manifest.json"]:
        if (layer := layers.get(links.get(name, name))) is None:
            raise ValueError(f"{name} is missing from its archive, or has an unknown format")
        for folder, last in map(posixpath.split, layer):
            if last.startswith(WHITEOUT):
                gone = posixpath.join(folder, "" if last == OPAQUE else f"{last.removeprefix(WHITEOUT)}/")
                files = {path: text for path, text in files.items() if not f"{path}/".startswith(gone)}
        files |= {path: text for path, text in layer.items() if not posixpath.basename(path).startswith(WHITEOUT)}
    return files


def _layer(content: IO[bytes]) -> Files | None:
    """Returns None for the archive's other files."""
    assert isinstance(content, io.BufferedReader)
    plain = zstandard.ZstdDecompressor().stream_reader(content) if content.peek(4)[:4] == ZSTD else content
    found: Files = {}
    try:
        with tarfile.open(fileobj=plain, mode="r|*") as tar:
            for member in tar:
                path = posixpath.normpath(f"/{member.name}").lstrip("/")
                if posixpath.basename(path).startswith(WHITEOUT):
                    found[path] = ""
                elif member.isfile() and (path in (DPKG, SYSTEM) or path.endswith((METADATA, PYTHON))):
                    found[path] = (tar.extractfile(member) or io.BytesIO()).read().decode(errors="replace")
    except tarfile.TarError, zstandard.ZstdError:
        return None
    return found


def _python(files: Mapping[str, str]) -> Iterator[Component]:
    for path, text in files.items():
        if path.endswith(METADATA):
            fields = email.message_from_string(text)
            name = re.sub(r"[-_.]+", "-", fields["Name"]).lower()
            terms = fields["License-Expression"]
            licenses = {"licenses": [{"expression": terms}]} if terms else {}
            yield _component("pypi", name, fields["Version"]) | licenses
        elif path.startswith("usr/local/") and (version := re.search(r'#define PY_VERSION +"(.+)"', text)):
            yield _component("generic", "python", version[1])


def _debian(files: Mapping[str, str]) -> Iterator[Component]:
    """Advisories go by the system's release and by the source package. Without either, a scanner finds nothing."""
    system = dict(re.findall(r'^(\w+)="?(.*?)"?$', files.get(SYSTEM, ""), re.MULTILINE))
    vendor = system.get("ID", "debian")
    release = system.get("VERSION_ID")
    if release and DPKG in files:
        yield {"type": "operating-system", "bom-ref": f"os:{vendor}", "name": vendor, "version": release}
    for fields in map(email.message_from_string, files.get(DPKG, "").split("\n\n")):
        if not fields.get("Status", "").endswith(" installed"):
            continue
        source, _, in_brackets = fields.get("Source", fields["Package"]).partition(" ")
        source_version = in_brackets.strip("()") or fields["Version"]
        qualifiers = f"?arch={fields['Architecture']}"
        if release:
            qualifiers += f"&distro={vendor}-{release}"
        if "Source" in fields:
            qualifiers += "&upstream=" + quote(f"{source}@{source_version}", safe=":")
        package = _component(f"deb/{vendor}", fields["Package"], fields["Version"], qualifiers)
        yield package | {"properties": _source_for_trivy(source, source_version)}


def _source_for_trivy(name: str, version: str) -> list[dict[str, str]]:
    """Trivy ignores the qualifier `upstream`. A Debian version is [epoch:]version[-release]."""
    parts = {"SrcName": name}
    if ":" in version:
        parts["SrcEpoch"], version = version.split(":", 1)
    if "-" in version:
        version, parts["SrcRelease"] = version.rsplit("-", 1)
    parts["SrcVersion"] = version
    return [{"name": f"aquasecurity:trivy:{part}", "value": value} for part, value in parts.items()]


def _component(kind: str, name: str, version: str, qualifiers: str = "") -> Component:
    purl = f"pkg:{kind}/{quote(name)}@{quote(version, safe=':')}{qualifiers}"
    return {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl}
