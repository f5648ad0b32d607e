"""Notes what a manifest's last image was made from, so that the next build can reuse it, or be skipped.

The notes are in the user's cache. In the job's folder they would become part of the next image.
"""

import contextlib
import json
import os
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import xxhash

from umbel.common import files
from umbel.errors import CliError
from umbel.images import cache, pinning
from umbel.images.selection import Selection

BLOCK_BYTES = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Note:
    """What a build leaves for the next one.

    Attributes:
        local_name: The name of the image that was built last, in the builder's store.
        local_id: The id of that image.
        pinned: The image that was pushed last, by digest.
        inputs: The `digest_inputs` of the pushed image.
        bases: The ids of the pushed image's base images by name, or "" where the builder does not tell. None in a
            note of Umbel 0.8.0, which did not record them.
    """

    local_name: str = ""
    local_id: str = ""
    pinned: str = ""
    inputs: str = ""
    bases: dict[str, str] | None = None


@dataclass(frozen=True, slots=True)
class StoredSettings:
    """The settings of a build, without secrets.

    Attributes:
        options: The builder options that are stored with their values.
        withheld: The names of the other builder options.
        variables: The environment variables that supplied build arguments.
        plain_http: The registry that was reached without TLS, if any.
        pushed: Whether the image was pushed.
    """

    base: str = ""
    program: str | None = None
    options: Sequence[str] = ()
    withheld: Sequence[str] = ()
    variables: Sequence[str] = ()
    plain_http: str = ""
    pushed: bool = False


def read_note(manifest: Path) -> Note:
    """Returns the manifest's note, which is empty if it is missing or damaged."""
    return _read(Note, manifest) or Note()


def write_note(manifest: Path, note: Note) -> None:
    _write(note, manifest)


def note_local_image(manifest: Path, name: str, image_id: str) -> None:
    write_note(manifest, replace(read_note(manifest), local_name=name, local_id=image_id))


def read_settings(manifest: Path) -> StoredSettings:
    """Returns the settings of the manifest's last build, or else of the last build in its folder."""
    return _read(StoredSettings, manifest) or _read(StoredSettings, manifest.parent) or StoredSettings()


def write_settings(manifest: Path, settings: StoredSettings) -> None:
    _write(settings, manifest)
    _write(settings, manifest.parent)


def _read[Stored: (Note, StoredSettings)](kind: type[Stored], subject: Path) -> Stored | None:
    try:
        return kind(**json.loads(_locate(kind, subject).read_bytes()))
    except OSError, RuntimeError, ValueError, TypeError:
        return None


def _write(content: Note | StoredSettings, subject: Path) -> None:
    """Stores the content if the user has a cache. A build does not need one."""
    with contextlib.suppress(OSError, RuntimeError):
        path = _locate(type(content), subject)
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_private(path, json.dumps(asdict(content)).encode())


def _locate(kind: type, subject: Path) -> Path:
    """Returns the cache file for a manifest or a folder. Raises RuntimeError for a user without a home."""
    suffix = ".json" if kind is Note else ".settings.json"
    return cache.find_folder() / (xxhash.xxh3_128_hexdigest(os.fsencode(subject.resolve())) + suffix)


def digest_inputs(manifest: Path, selection: Selection, arguments: Sequence[object]) -> str:
    """Returns a digest of the ``arguments``, and of all that the builder gets; "" if a file cannot be read."""
    try:
        paths = [*selection.files, *selection.empty_folders]
        described = [(str(path), _describe(selection.folder / path, manifest)) for path in paths]
        recipe = selection.containerfile.read_bytes().hex()
    except OSError, CliError:
        return ""
    return xxhash.xxh3_128_hexdigest(json.dumps([arguments, recipe, described]).encode())


def _describe(path: Path, manifest: Path) -> str:
    """Describes a file as an image would have it: by its mode and its content, or by a link's target."""
    target = os.readlink(path) if path.is_symlink() else ""
    digest = xxhash.xxh3_128()
    if path == manifest:  # each build changes its image
        digest.update(pinning.read_with_image(path, ""))
    elif path.is_file() and not target:
        with path.open("rb") as file:
            while block := file.read(BLOCK_BYTES):
                digest.update(block)
    return f"{target} {path.lstat().st_mode:o} {digest.hexdigest()}"
