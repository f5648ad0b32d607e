"""Layers that engines could unpack in different ways. tests/images/test_unpacking.py searches for more of them."""

import tarfile

import pytest
from hand_made_images import (
    Images,
    bare_layer,
    encoded,
    file,
    folder,
    gnu_name,
    gzipped,
    hard_link,
    hard_link_to_link,
    layer,
    link,
    listed_paths,
    patched,
    pax_header,
)

from umbel.errors import CliError

CODE = layer(file("app/train.py", "rate = 0.1\n"), link("shortcut", "app"))
EDIT = file("app/train.py", "rate = 0.9\n")
USTAR = encoded(EDIT)
GNU = encoded(EDIT, tarfile.GNU_FORMAT)
OPAQUE_ATTRIBUTE = {"SCHILY.xattr.trusted.overlay.opaque": "y"}

REJECTED = {
    "PAX then GNU name": (pax_header(path="a") + gnu_name("b") + USTAR, "conflicting extension"),
    "GNU then PAX name": (gnu_name("b") + pax_header(path="a") + USTAR, "conflicting extension"),
    "two PAX names": (pax_header(path="a") + pax_header(path="b") + USTAR, "conflicting extension"),
    "two GNU names": (gnu_name("a") + gnu_name("b") + GNU, "conflicting extension"),
    "repeated key": (pax_header(path="a", bath="b").replace(b"bath", b"path") + USTAR, "repeats a key"),
    "empty name": (pax_header(path="") + USTAR, "empty value"),
    "record length": (pax_header(path="a").replace(b"9 path", b"8 path") + USTAR, "malformed PAX"),
    "PAX size": (pax_header(size="1_1") + USTAR, "invalid number"),
    "octal size": (patched(USTAR, 124, b"0o"), "invalid number"),
    "V7 prefix": (patched(patched(USTAR, 257, bytes(8)), 345, b"gone"), "not in the USTAR"),
    "GNU prefix": (patched(GNU, 345, b"gone"), "two tar formats"),
    "STAR": (patched(USTAR, 508, b"tar\0"), "two tar formats"),
    "checksum": (b"b" + USTAR[1:], "wrong checksum"),
    "two archives": (CODE + USTAR, "data after the end"),
    "short content": (USTAR[:515], "truncated"),
    "short header": (USTAR[:300], "truncated"),
    "compressed twice": (gzipped(USTAR), "compressed twice"),
    "named like bzip2": (layer(file("BZh9")), "compressed twice"),
    "global header": (layer(EDIT, pax_headers={"path": "b"}), "unsupported kind"),
    "sparse": (pax_header(**{"GNU.sparse.name": "b"}) + USTAR, "unsupported kind"),
    "long header": (pax_header(comment="x" * 2**20) + USTAR, "a header of more than"),
    "many attributes": (pax_header(**{f"a{number}": "" for number in range(33)}) + USTAR, "32 extended attributes"),
    "folder with content": (patched(USTAR, 156, b"5"), "another kind of entry"),
    "file with slash": (bare_layer(file("app/", type=tarfile.AREGTYPE)), "another kind of entry"),
    "file with folder mode": (patched(USTAR, 100, b"0040644"), "another kind of entry"),
    "owner": (pax_header(uid=str(2**32)) + USTAR, "invalid owner"),
    "dots": (bare_layer(file("shortcut/../a")), "not normalized"),
    "root": (bare_layer(link(".", "app")), "root is a link"),
    "through own link": (layer(link("in", "app"), file("in/train.py")), "through the link /in"),
    "through shared link": (bare_layer(file("shortcut/train.py")), "through the link /shortcut"),
    "whiteout through link": (bare_layer(file("shortcut/.wh.train.py")), "through the link"),
    "whiteout below file": (bare_layer(file("app/train.py/.wh.none")), "through the file"),
    "whiteout folder": (bare_layer(file(".wh.app/a")), "not an empty file"),
    "whiteout of parent": (layer(file("app/.wh.")), "invalid whiteout"),
    "opaque root": (layer(file(".wh..wh..opq")), "invalid whiteout"),
    "late opaque": (bare_layer(file("app/a/b"), file("app/.wh..wh..opq")), "earlier entries"),
    "written and deleted": (layer(EDIT, file("app/.wh.train.py")), "written and deleted"),
    "written twice": (layer(EDIT, file("app/train.py")), "two different entries"),
    "hard link down": (layer(hard_link("copy", "app/train.py")), "not to an earlier file"),
    "hard link mode": (layer(file("a", mode=0o600), hard_link("b", "a")), "changes the permissions"),
    "through hard-linked link": (
        encoded(link("a", "app")) + hard_link_to_link("b", "a") + encoded(file("b/train.py")),
        "through the link /b",
    ),
    "whiteout device": (layer(file("app", type=tarfile.CHRTYPE)), "treats as a whiteout"),
    "opaque attribute": (layer(folder("app", pax_headers=OPAQUE_ATTRIBUTE)), "overlayfs attribute opaque"),
}


def diff(old: list[bytes], new: list[bytes]) -> list[str]:
    images = Images()
    return images.diff(images.image(*old), images.image(*new))


@pytest.mark.parametrize("case", REJECTED)
def test_an_ambiguous_layer_is_rejected(case: str) -> None:
    archive, cause = REJECTED[case]
    with pytest.raises(CliError, match=f"cannot be reviewed because of its layer sha256:.*{cause}"):
        diff([CODE], [CODE, archive])


@pytest.mark.parametrize("tar_format", [tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_long_names_are_read_in_each_format(tar_format: int) -> None:
    path = f"app/{'é' * 45}/{'b' * 90}"
    assert f"/{path}" in listed_paths(diff([CODE], [CODE, layer(file(path), format=tar_format)]))


@pytest.mark.parametrize("tar_format", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_long_link_targets_and_large_owners_are_read(tar_format: int) -> None:
    lines = diff([], [layer(link("a" * 120, "b" * 120), file("c", uid=10**9), format=tar_format)])
    assert {f"  added    /{'a' * 120}: link to {'b' * 120}", "  added    /c: text, owner 1000000000:0"} <= set(lines)


def test_an_opaque_attribute_that_agrees_with_a_whiteout_is_accepted() -> None:
    opaque = layer(folder("app", pax_headers=OPAQUE_ATTRIBUTE), file("app/.wh..wh..opq"))
    assert "  deleted  /app/train.py: text" in diff([CODE], [CODE, opaque])


def test_an_edit_without_parent_entries_is_checked_against_the_shared_layers() -> None:
    old, new = ([CODE, bare_layer(file("shortcut/train.py", text))] for text in "ab")
    with pytest.raises(CliError, match="through the link"):
        diff(old, new)


def test_a_shared_layer_above_a_changed_link_is_checked() -> None:
    old, new = ([CODE, layer(link("in", target)), bare_layer(file("in/train.py"))] for target in ("tmp", "app"))
    with pytest.raises(CliError, match="through the link"):
        diff(old, new)


def test_a_whiteout_creates_or_resets_its_folder() -> None:
    private = layer(folder("private", mode=0o700))
    lines = diff([private], [private, bare_layer(file("private/.wh.none"), file("new/.wh.none"))])
    assert listed_paths(lines) == {"/private", "/new"}


def test_a_folder_may_keep_the_attributes_of_a_lower_layer() -> None:
    marked = layer(folder("app", pax_headers={"SCHILY.xattr.user.note": "a"}))
    assert listed_paths(diff([CODE], [marked, CODE])) == {"/app"}


def test_a_hard_link_to_a_symbolic_link_is_a_second_symbolic_link() -> None:
    linked = encoded(link("a", "app/train.py")) + hard_link_to_link("b", "a")
    assert "  added    /b: link to app/train.py" in diff([CODE], [CODE, linked])
