"""What `umbel agent diff` reads from a registry: a job's author chooses every byte of it."""

import json

import zstandard
from fuzz.harness import EDITS, JSON, damage, harness
from hand_made_images import CONFIG, INDEX, MANIFEST, Descriptor, Images, file, folder, gzipped, hard_link, layer, link
from hypothesis import given
from hypothesis import strategies as st

from umbel.errors import CliError

MEMBERS = (
    folder("app"),
    file("app/train.py", "rate = 0.1\n", pax_headers={"SCHILY.xattr.user.note": "é"}),
    hard_link("app/copy.py", "app/train.py"),
    link("app/" + "long" * 30, "/data"),
    file("app/.wh.old.py"),
    file("app/parts/.wh..wh..opq"),
    file("var/lib/dpkg/status", "Package: a\nStatus: install ok installed\nVersion: 1\n"),
)
ARCHIVE = layer(*MEMBERS).rstrip(b"\0") + bytes(2048)
REVIEWED = layer(file("app/train.py", "rate = 0.2\n"), file("app/old.py"), file("app/parts/net.py"))


def check_shown_or_refused(images: Images, image: Descriptor) -> None:
    try:
        lines = images.diff(images.image(REVIEWED), image)
    except CliError:
        return
    assert all(line.replace("\t", " ").isprintable() for line in lines)
    assert any(line.startswith(("Differences: ", "The other image")) for line in lines)


def with_checksums(archive: bytes) -> bytes:
    """Mends the checksum of each header, or damage would never get past it."""
    blocks = [bytearray(archive[start : start + 512]) for start in range(0, len(archive), 512)]
    for block in blocks:
        if block[257:262] == b"ustar":
            block[148:156] = b" " * 8
            block[148:156] = b"%06o\0 " % sum(block)
    return b"".join(blocks)


@harness
@given(EDITS)
def test_archives(edits) -> None:
    images = Images()
    check_shown_or_refused(images, images.image(REVIEWED, with_checksums(damage(ARCHIVE, edits))))


@harness
@given(EDITS, st.sampled_from([gzipped, zstandard.compress]))
def test_compressed_layers(edits, compress) -> None:
    images = Images()
    check_shown_or_refused(images, images.image(ARCHIVE, compress=lambda archive: damage(compress(archive), edits)))


def replaced(value: object, place: int, other: object) -> object:
    """Returns a JSON document in which the value at some depth is another. The digits of ``place`` choose it."""
    if not isinstance(value, dict | list) or not value or place % 5 == 0:
        return other
    keys = list(value) if isinstance(value, dict) else range(len(value))
    key = keys[place // 5 % len(keys)]
    copy = value.copy()
    copy[key] = replaced(value[key], place // 50, other)
    return copy


@harness
@given(st.sampled_from(["config", "manifest", "index"]), st.integers(1, 10**8), JSON)
def test_manifests_and_settings(part, place, other) -> None:
    images = Images()
    valid = images.image(ARCHIVE, Env=["A=1"], Labels={"a": "b"})
    manifest = json.loads(images.manifests[valid["digest"]])
    if part == "config":
        config = replaced(json.loads(images.blobs[manifest["config"]["digest"]]), place, other)
        manifest["config"] = images.add_blob(json.dumps(config).encode(), CONFIG)
    elif part == "manifest":
        key = ["config", "layers"][place % 2]
        manifest[key] = replaced(manifest[key], place // 2, other)
    entries = [valid | images.add_manifest(manifest, MANIFEST)]
    index = {"manifests": replaced(entries, place, other) if part == "index" else entries}
    check_shown_or_refused(images, images.add_manifest(index, INDEX))
