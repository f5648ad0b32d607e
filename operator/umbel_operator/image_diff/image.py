"""Reads an image's manifests and settings: which platforms it has, and which layers each of them has."""

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Protocol

from umbel.errors import CliError
from umbel_operator.image_diff.reference import DIGEST, ImageReference

LARGEST_CONFIG_BYTES = 8 * 2**20
MOST_MANIFESTS = 64
ATTESTATION = {"os": "unknown", "architecture": "unknown"}  # the platform of BuildKit's notes, which nothing runs
# The media type and digest of a SOCI index's settings. Engines refuse to run that type, and `{}` names no layer.
SOCI_CONFIG = ("application/vnd.amazon.soci.index.v2+json", f"sha256:{hashlib.sha256(b'{}').hexdigest()}")
# They differ after every build, and no engine acts on them. The layers are compared by their files.
# Docker's classic builder records its last step in container_config.
NO_SETTINGS = ("created", "history", "container_config", "rootfs")
_ARCHITECTURE_ALIASES = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "i386": "386"}
_DEFAULT_VARIANTS = (("amd64", "v1"), ("arm64", "v8"), ("arm64", "v8.0"))


class ImageSource(Protocol):
    """Where the parts of an image come from; see `Repository`."""

    image: ImageReference

    def manifest(self, digest: str) -> bytes: ...
    def blob(self, digest: str, size: int) -> Iterator[bytes]: ...


@dataclass(frozen=True, slots=True)
class Layer:
    """A layer's blob. ``diff_id`` is the digest after decompression, by which an engine finds it in its own store."""

    digest: str
    size: int
    diff_id: str


@dataclass(frozen=True, slots=True)
class PlatformImage:
    """What an engine runs on one platform, such as linux/amd64. ``layers`` begin with the lowest."""

    platform: str
    settings: Mapping[str, str]
    layers: tuple[Layer, ...]


@dataclass(frozen=True, slots=True)
class Image:
    """An image with all its platforms. ``name`` has the digest, also if a tag was asked for."""

    name: ImageReference
    source: ImageSource
    platforms: tuple[PlatformImage, ...]


def read_image(source: ImageSource) -> Image:
    """Reads an image's digest and platforms from ``source``.

    Raises:
        CliError: If the image cannot be fetched, or is not a valid container image.
    """
    top = source.manifest(source.image.digest)
    name = replace(source.image, digest=f"sha256:{hashlib.sha256(top).hexdigest()}")
    try:
        platforms = tuple(_platforms(source, top))
        if not platforms:
            raise ValueError("its index has no platform")
    except KeyError, TypeError, AttributeError, RecursionError:
        raise CliError(f"{name}: not a container image, or its manifest is corrupt") from None
    except ValueError as error:
        raise CliError(f"{name}: not a valid container image: {error}") from None
    return Image(name, source, platforms)


def _platforms(source: ImageSource, top: bytes) -> Iterator[PlatformImage]:
    # Each manifest with the platform that its index gives it. An engine chooses by that, and not by the settings.
    waiting: list[tuple[bytes, Mapping[str, Any] | None]] = [(top, None)]
    fetched = 0
    while waiting:
        text, platform = waiting.pop(0)
        manifest = json.loads(text, object_pairs_hook=_unambiguous)
        if "fslayers" in manifest:
            raise ValueError("a manifest has layers in the obsolete schema 1")
        if "manifests" not in manifest:
            config = manifest["config"]
            if text is top or (config.get("mediatype"), config["digest"]) != SOCI_CONFIG:
                yield _platform_image(source, manifest, platform)
            continue
        if "layers" in manifest:
            raise ValueError("a manifest is both an index and an image")
        for entry in manifest["manifests"]:
            if entry.get("platform") == ATTESTATION:
                continue
            fetched += 1
            if fetched > MOST_MANIFESTS:
                raise ValueError(f"its index has more than {MOST_MANIFESTS} images")
            waiting.append((source.manifest(_digest(entry["digest"])), entry.get("platform")))


def _unambiguous(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Engines are written in Go, whose JSON reader ignores the case of names. This reads a manifest as they do."""
    return _without_repeats([(name.casefold(), value) for name, value in pairs])


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("a field appears twice in its manifest or its settings")
    return fields


def _digest(text: str) -> str:
    if not re.fullmatch(DIGEST, text):
        raise ValueError("it uses a digest algorithm other than SHA-256")
    return text


def _platform_image(
    source: ImageSource, manifest: Mapping[str, Any], platform: Mapping[str, Any] | None
) -> PlatformImage:
    text = b"".join(source.blob(_digest(manifest["config"]["digest"]), LARGEST_CONFIG_BYTES))
    config = json.loads(text, object_pairs_hook=_without_repeats)
    # An engine reads "Env" and "env" as one field. The names of labels are case-sensitive.
    for fields in (config, config.get("config") or {}):
        _unambiguous(list(fields.items()))
    blobs = manifest["layers"] or []
    diff_ids = config["rootfs"].get("diff_ids") or []
    if len(blobs) != len(diff_ids) or not config["rootfs"].keys() <= {"type", "diff_ids"}:
        raise ValueError("its manifest and its settings name different layers")
    if not all(type(blob["size"]) is int for blob in blobs):
        raise ValueError("the size of a layer is not an integer")
    layers = (
        Layer(_digest(blob["digest"]), blob["size"], _digest(diff_id))
        for blob, diff_id in zip(blobs, diff_ids, strict=True)
    )
    return PlatformImage(_platform_name(platform or config), dict(_settings(config)), tuple(layers))


def _platform_name(fields: Mapping[str, Any]) -> str:
    """Returns the usual name of a platform, also for the other spellings that containerd accepts."""
    system, architecture, variant = ((fields.get(part) or "").lower() for part in ("os", "architecture", "variant"))
    architecture = _ARCHITECTURE_ALIASES.get(architecture, architecture)
    variant = f"v{variant}" if variant.isdigit() else variant
    if (architecture, variant) in _DEFAULT_VARIANTS:
        variant = ""
    return "/".join(part for part in (system or "linux", architecture, variant) if part)


def _settings(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yields every field by a name of its own, also those that this release does not know. Values are JSON."""
    for name, value in config.items():
        if name != "config" and name not in NO_SETTINGS:
            yield f"image field {name}", _json(value)
    for name, value in (config.get("config") or {}).items():
        if name == "Env":
            yield from _variables(value or [])
        elif name == "Labels":
            yield from ((f"label {label}", _json(text)) for label, text in (value or {}).items())
        elif value not in (None, "", [], {}):
            yield f"setting {name}", _json(value)


def _variables(assignments: list[str]) -> Iterator[tuple[str, str]]:
    """Returns a label and the values of each environment variable.

    A variable can be assigned twice, and programs disagree on which value counts. So all its values are kept.
    """
    values: dict[str, list[str]] = {}
    for assignment in assignments:
        name, _, value = assignment.partition("=")
        values.setdefault(name, []).append(_json(value))
    return ((f"variable {name}", " and ".join(texts)) for name, texts in values.items())


def _json(value: object) -> str:
    """Keeps the order of names, which decides between two that differ only in case."""
    return json.dumps(value, ensure_ascii=False)
