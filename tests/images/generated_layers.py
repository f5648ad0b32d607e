"""Generates families of similar images. They use few names, so that their entries collide often."""

import random
import tarfile
from pathlib import PurePosixPath

from hand_made_images import (
    Member,
    encoded,
    file,
    folder,
    gnu_name,
    hard_link,
    layer,
    link,
    patched,
    pax_header,
    with_parents,
)

NAMES = ("a", "a", "a", "b", "b", "é" * 55)  # the last one needs an extension header


def image_family(seed: int) -> list[list[bytes]]:
    """Returns the layers of several images, which share layers below and sometimes above their differences."""
    rng = random.Random(seed)
    base = layer(file("a/a/a", "0"), file("a/b", "0"), link("b", "a"))
    below = [base, *(_encode(rng, _members(rng)) for _ in range(rng.randrange(2)))]
    above = [_encode(rng, _members(rng)) for _ in range(rng.randrange(2))]
    members = _members(rng)
    edited = [(header, b"9" * len(data)) for header, data in members]
    variants = (
        [],
        [members],
        [edited],
        [members[:-1]],
        [members + _members(rng)],
        [_members(rng), members],
        [members, _members(rng)],
    )
    return [[*below, *(_encode(rng, entries) for entries in variant), *above] for variant in variants]


def _path(rng: random.Random) -> str:
    """Returns a relative path without "..", so no link leads out of the image."""
    return "/".join(rng.choices(NAMES, k=rng.randint(1, 3)))


def _members(rng: random.Random) -> list[Member]:
    members: list[Member] = []
    for _ in range(rng.randint(1, 2)):
        path = _path(rng)
        regular = file(path, str(rng.randrange(3)), mode=rng.choice([0o644, 0o644, 0o4755]), uid=rng.choice([0, 0, 7]))
        whiteout = PurePosixPath(path).with_name(f".wh.{PurePosixPath(path).name}")
        usual = [
            [regular],
            [file(path, "1"), hard_link(_path(rng), path)],
            [folder(path, mode=rng.choice([0o755, 0o700]))],
            [link(path, _path(rng))],
            [file(str(whiteout))],
            [file(f"{path}/.wh..wh..opq")],
        ]
        unusual = [
            [hard_link(path, _path(rng))],
            [folder(str(whiteout))],
            [file(".wh..wh..opq")],
            [file(path, type=tarfile.CHRTYPE)],
            [file(path, type=tarfile.FIFOTYPE)],
            [file(rng.choice([f"./{path}", f"{path}/", f"{path}/."]))],
            [folder(path, pax_headers={"SCHILY.xattr.trusted.overlay.opaque": "y"})],
        ]
        members += rng.choice(usual if rng.random() < 0.85 else unusual)
    if rng.random() < 0.75:
        members = list(with_parents(members))
    if rng.random() < 0.2:
        rng.shuffle(members)
    return members


def _encode(rng: random.Random, members: list[Member]) -> bytes:
    archive = b""
    for member in members:
        blocks = encoded(member, rng.choice([tarfile.PAX_FORMAT, tarfile.GNU_FORMAT]))
        if rng.random() < 0.01:
            names = [pax_header(path=_path(rng)), gnu_name(_path(rng))]
            blocks = b"".join(rng.choices(names, k=rng.randint(1, 2))) + blocks
        elif rng.random() < 0.01:
            magic = rng.choice([bytes(8), tarfile.POSIX_MAGIC, tarfile.GNU_MAGIC])
            blocks = patched(patched(blocks, 257, magic), 345, b"a")  # the prefix field
        archive += blocks
    return archive + bytes(1024)
