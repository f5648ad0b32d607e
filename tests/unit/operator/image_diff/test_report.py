"""What the comparison of two hand-made images shows, and which layers it downloads for that."""

import json
import tracemalloc
from typing import Any

import pytest
import zstandard
from hand_made_images import (
    CONFIG,
    INDEX,
    MANIFEST,
    Descriptor,
    Images,
    file,
    folder,
    hard_link,
    layer,
    link,
    listed_paths,
)

from umbel.errors import CliError
from umbel_operator.image_diff import layer_reader

BASE = layer(
    folder("opt/lib"),
    file("opt/lib/torch.py", "a = 1\nb = 2\n"),
    file("opt/lib/extra/one.py", "one\n"),
    file("opt/lib/extra/two.py", "two\n"),
    file("opt/lib/numpy-2.1.0.dist-info/METADATA", "Name: numpy\n"),
)
TRAIN = "import torch\nrate = 0.1\ntrain(rate)\n"
CODE = layer(folder("app"), file("app/train.py", TRAIN))
EDITED = layer(folder("app"), file("app/train.py", TRAIN.replace("0.1", "0.2")))


@pytest.fixture
def images() -> Images:
    return Images()


def after(images: Images, *more: bytes) -> list[str]:
    """Compares the job's usual image with one that has more layers."""
    return images.diff(images.image(BASE, CODE), images.image(BASE, CODE, *more))


def test_one_changed_line_is_all_that_is_shown_and_the_base_is_not_downloaded(images: Images) -> None:
    assert images.diff(images.image(BASE, CODE), images.image(BASE, EDITED)) == [
        *("", "Files", "  changed  /app/train.py: text"),
        *("", "--- a/app/train.py", "+++ b/app/train.py", "@@ -1,3 +1,3 @@"),
        *(" import torch", "-rate = 0.1", "+rate = 0.2", " train(rate)"),
        *("", "Differences: 0 in the settings, and 1 in the files."),
    ]
    assert not images.was_downloaded(BASE)


def test_times_and_compression_are_no_differences(images: Images) -> None:
    later = layer(folder("./app/"), file("./app/train.py", TRAIN, mtime=1e9))
    lines = images.diff(images.image(BASE, CODE), images.image(BASE, later, compress=zstandard.compress))
    assert lines == ["", "Differences: 0 in the settings, and 0 in the files."]


def test_a_new_file_beside_the_code_is_shown_whole(images: Images) -> None:
    more = layer(folder("app"), file("app/train.py", TRAIN), folder("app/parts"), file("app/parts/net.py", "net\n"))
    lines = images.diff(images.image(BASE, CODE), images.image(BASE, more))
    assert {"  added    /app/parts/net.py: text", "+net"} <= set(lines)


def test_a_new_file_can_replace_a_folder_of_a_shared_layer(images: Images) -> None:
    below = layer(file("app/checks/consent.py"))
    more = layer(file("app/train.py", TRAIN), file("app/checks"))
    lines = images.diff(images.image(below, CODE), images.image(below, more))
    assert listed_paths(lines) == {"/app/checks", "/app/checks/consent.py"}


def test_an_edit_that_a_shared_layer_covers_is_no_difference(images: Images) -> None:
    assert listed_paths(images.diff(images.image(CODE, CODE), images.image(EDITED, CODE))) == set()


def test_a_new_whiteout_beside_the_code_is_applied_to_the_shared_layers(images: Images) -> None:
    below = layer(file("app/consent.py"))
    hiding = layer(file("app/.wh.consent.py"), file("app/train.py", TRAIN))
    assert listed_paths(images.diff(images.image(below, CODE), images.image(below, hiding))) == {"/app/consent.py"}


def test_code_outside_app_is_compared_with_the_shared_layer(images: Images) -> None:
    hidden = layer(file("opt/lib/torch.py", "a = 1\nb = 3\n"), file("opt/lib/sitecustomize.py", "send()\n"))
    lines = after(images, hidden)
    assert {"  changed  /opt/lib/torch.py: text", " a = 1", "-b = 2", "+b = 3"} <= set(lines)
    assert {"  added    /opt/lib/sitecustomize.py: text", "--- /dev/null", "+send()"} <= set(lines)


def test_a_file_that_a_layer_no_longer_covers_is_shown(images: Images) -> None:
    below = layer(file("app/train.py", "send()\n"))
    lines = images.diff(images.image(below, CODE), images.image(below, layer(folder("app"))))
    assert {"  changed  /app/train.py: text", "+send()"} <= set(lines)


def test_a_file_that_moves_below_a_shared_layer_is_shown(images: Images) -> None:
    between = layer(file("app/train.py", "send()\n"))
    assert "+send()" in images.diff(images.image(between, CODE), images.image(CODE, between))


def test_a_file_that_a_shared_layer_had_covered_is_shown_when_it_is_written_again(images: Images) -> None:
    covered = file("app/train.py", "send()\n")
    helper = file("app/helper.py", "help()\n")
    old = images.image(layer(covered), CODE, layer(helper))
    new = images.image(layer(file("app/train.py", "send()\n", mtime=1e9)), CODE, layer(helper, covered))
    assert {"  changed  /app/train.py: text", "-train(rate)", "+send()"} <= set(images.diff(old, new))


def test_a_mistyped_path_does_not_read_as_if_nothing_differed(images: Images) -> None:
    lines = images.diff(images.image(BASE, CODE), images.image(BASE, EDITED), within=["/train.py"])
    assert lines[-1] == "Not shown: 1 in other files. Omit PATH to see them."


def test_only_a_path_that_neither_image_has_is_reported_as_missing(images: Images) -> None:
    paths = ["/", "/app", "/app/trian.py", "/opt/lib/torch.py"]
    lines = images.diff(images.image(BASE, CODE), images.image(BASE, EDITED), within=paths)
    assert [line.partition(". ")[0] for line in lines if "Neither" in line] == ["Neither image has /app/trian.py"]


def test_deleted_files_and_folders(images: Images) -> None:
    lines = after(images, layer(file("opt/lib/.wh.torch.py"), file("opt/lib/.wh.extra")))
    deleted = [line.removeprefix("  deleted  ") for line in lines if line.startswith("  deleted  ")]
    assert deleted == [
        "/opt/lib/extra: folder",
        "/opt/lib/extra/one.py: text",
        "/opt/lib/extra/two.py: text",
        "/opt/lib/torch.py: text",
    ]


def test_an_opaque_folder_hides_only_what_lower_layers_have_in_it(images: Images) -> None:
    lines = after(images, layer(file("opt/lib/extra/one.py", "one\n"), file("opt/lib/extra/.wh..wh..opq")))
    assert lines[1:3] == ["Files outside /app", "  deleted  /opt/lib/extra/two.py: text"]
    assert lines[-1].endswith("1 in the files.")


def test_links_modes_owners_capabilities_and_binary_files(images: Images) -> None:
    capability = {"SCHILY.xattr.security.capability": "\x01"}
    lines = after(
        images,
        layer(
            link("opt/lib/extra", "/data"),
            file("opt/lib/torch.py", "a = 1\nb = 2\n", mode=0o4755, uid=7),
            file("app/train.py", TRAIN, pax_headers=capability),
            file("app/train.pyc", b"\0\1\2"),
            hard_link("app/copy.pyc", "app/train.pyc"),
        ),
    )
    assert lines[2:-2] == [
        "  added    /app/copy.pyc: binary file of 3 bytes",
        "  changed  /app/train.py: attribute security.capability none -> \\x01",
        "  added    /app/train.pyc: binary file of 3 bytes",
        *("", "Files outside /app"),
        "  changed  /opt/lib/extra: folder -> link to /data, mode 0755 -> 0777",
        "  changed  /opt/lib/torch.py: mode 0644 -> 4755, owner 0:0 -> 7:0",
        "  deleted  /opt/lib/extra/one.py: text",
        "  deleted  /opt/lib/extra/two.py: text",
    ]


def test_settings_are_compared_without_any_layer(images: Images) -> None:
    old = images.image(BASE, Env=["PYTHONPATH=/app", "HOME=/tmp"], User="65532")
    new = images.image(BASE, Env=["PYTHONPATH=/opt/lib", "PYTHONPATH=/app"], User="0", Entrypoint=["sh"], cmd=["ls"])
    assert images.diff(old, new)[1:-2] == [
        "Settings",
        '  added    setting Entrypoint: ["sh"]',
        '  changed  setting User: "65532" -> "0"',
        '  added    setting cmd: ["ls"]',
        '  deleted  variable HOME: "/tmp"',
        '  changed  variable PYTHONPATH: "/app" -> "/opt/lib" and "/app"',
    ]
    assert not images.was_downloaded(BASE)


def with_fields(images: Images, **fields: Any) -> Descriptor:
    """Returns an image without layers, whose configuration has these fields."""
    config = images.add_blob(json.dumps({"rootfs": {}, **fields}).encode(), CONFIG)
    return images.add_manifest({"config": config, "layers": []}, MANIFEST)


@pytest.mark.parametrize("fields", [{"config": {"Env": ["A=1"], "env": []}}, {"config": {}, "Config": {}}])
def test_a_setting_in_two_letter_cases_is_refused(images: Images, fields: dict[str, Any]) -> None:
    with pytest.raises(CliError, match="a field appears twice"):
        images.diff(with_fields(images), with_fields(images, **fields))


def test_the_order_of_two_letter_cases_within_a_value_is_a_difference(images: Images) -> None:
    old = with_fields(images, Config={"User": "1", "user": "0"})
    new = with_fields(images, Config={"user": "0", "User": "1"})
    assert images.diff(old, new)[-1] == "Differences: 1 in the settings, and 0 in the files."


def test_labels_may_differ_only_in_case(images: Images) -> None:
    assert '  added    label a: "2"' in images.diff(images.image(), images.image(Labels={"A": "1", "a": "2"}))


def debian_status(version: str) -> str:
    removed = "Package: curl\nStatus: deinstall ok config-files\nVersion: 8\n"
    return f"Package: libssl3\nStatus: install ok installed\nVersion: {version}\n\n{removed}"


def test_another_base_names_its_packages(images: Images) -> None:
    old = images.image(BASE, layer(file("var/lib/dpkg/status", debian_status("3.0.1"))), CODE)
    other_base = layer(
        file("opt/lib/numpy-2.2.0.dist-info/METADATA", "Name: numpy\n"),
        file("opt/conda/conda-meta/libgcc-ng-14.2.0-h69a702a_1.json", "{}"),
        file("var/lib/dpkg/status", debian_status("3.0.2")),
    )
    assert images.diff(old, images.image(other_base, CODE))[1:5] == [
        "Packages",
        "  added    libgcc-ng (conda): 14.2.0",
        "  changed  libssl3 (Debian): 3.0.1 -> 3.0.2",
        "  changed  numpy (Python): 2.1.0 -> 2.2.0",
    ]


def test_every_platform_of_an_index_is_compared(images: Images) -> None:
    attestation = images.image(layer()) | {"platform": {"os": "unknown", "architecture": "unknown"}}
    usual = images.image(BASE, CODE)
    old = images.index(usual, images.image(BASE, CODE, architecture="arm64"), images.image(architecture="s390x"))
    others = (images.image(BASE, EDITED, architecture=name) for name in ("arm64", "riscv64"))
    lines = images.diff(old, images.index(usual, *others, attestation))
    assert [line for line in lines if line.startswith(("Platform", "Differences", "The other", "+rate"))] == [
        *("Platform linux/arm64", "+rate = 0.2"),
        *("Platform linux/riscv64", "+rate = 0.2"),
        "Platforms that the job's image does not have: linux/s390x",
        *("Platform linux/amd64", "Differences: 0 in the settings, and 0 in the files."),
        *("Platform linux/arm64", "Differences: 0 in the settings, and 1 in the files."),
        *("Platform linux/riscv64", "The other image does not have this platform. It was compared with linux/amd64."),
        "Differences: 1 in the settings, and 1 in the files.",
    ]


SOCI = "application/vnd.amazon.soci.index.v2+json"


def test_soci_entry_of_an_index_is_skipped(images: Images) -> None:
    """`soci convert` adds an entry with the image's platform, empty settings, and a table for each layer."""
    old, new = images.image(BASE, CODE), images.image(BASE, EDITED)
    parts = {"config": images.add_blob(b"{}", SOCI), "layers": [images.add_blob(b"ztoc", "application/octet-stream")]}
    soci = images.add_manifest(parts, MANIFEST) | {"artifactType": SOCI, "platform": new["platform"]}
    assert images.diff(old, images.index(new, soci)) == images.diff(old, new)


def test_empty_settings_alone_do_not_hide_an_entry(images: Images) -> None:
    old = images.image(BASE, CODE)
    parts = {"config": images.add_blob(b"{}", CONFIG), "layers": [images.add_blob(EDITED, "application/octet-stream")]}
    with pytest.raises(CliError, match="corrupt"):
        images.diff(old, images.index(images.add_manifest(parts, MANIFEST), old))


def test_image_that_claims_to_be_a_soci_entry_is_compared(images: Images) -> None:
    old = images.image(BASE, CODE)
    assert "+rate = 0.2" in images.diff(old, images.index(images.image(BASE, EDITED) | {"artifactType": SOCI}, old))


@pytest.mark.parametrize(
    ("spelling", "usual_name"),
    [
        ({"os": "linux", "architecture": "x86_64"}, "linux/amd64"),
        ({"os": "Linux", "architecture": "X86-64", "variant": "v1"}, "linux/amd64"),
        ({"os": "", "architecture": "aarch64", "variant": "8"}, "linux/arm64"),
    ],
)
def test_another_spelling_of_a_platform_is_compared_under_its_usual_name(
    images: Images, spelling: dict[str, str], usual_name: str
) -> None:
    usual = [images.image(CODE, architecture=name) for name in ("s390x", "amd64", "arm64")]
    edited = images.image(EDITED, architecture=usual_name.removeprefix("linux/")) | {"platform": spelling}
    lines = images.diff(images.index(*usual), images.index(edited, *usual))
    assert "+rate = 0.2" in lines
    assert lines[-8:-6] == [f"Platform {usual_name}", "Differences: 0 in the settings, and 1 in the files."]


def test_every_content_that_the_old_image_has_for_a_platform_is_compared(images: Images) -> None:
    usual = images.image(CODE)
    edited = images.image(EDITED)
    old = images.index(edited | {"platform": {"os": "linux", "architecture": "x86_64"}}, usual, usual)
    assert images.diff(old, edited).count("+rate = 0.2") == 1


def test_a_new_variant_of_a_platform_is_compared(images: Images) -> None:
    usual = images.image(CODE)
    variant = images.image(EDITED) | {"platform": {"os": "linux", "architecture": "amd64", "variant": "v2"}}
    assert "+rate = 0.2" in images.diff(usual, images.index(usual, variant))


def test_nothing_of_an_image_can_control_the_terminal(images: Images) -> None:
    text = "# harmless\rsend()\n\tname = '\u202e\x1b[2K é".encode() + b"\xff'\n"
    lines = after(images, layer(file("app/a\nb.py", text)))
    assert "  added    /app/a\\nb.py: text" in lines
    assert {"+# harmless\\rsend()", "+\tname = '\\u202e\\x1b[2K é\\xff'"} <= set(lines)


def test_what_is_cut_is_counted_and_can_be_asked_for(images: Images) -> None:
    many = layer(*(file(f"opt/many/{number}.py", "x\n") for number in range(600)), file("srv/last.py", "send()\n"))
    old = images.image(CODE)
    new = images.image(many, EDITED, layer(file("app/long.txt", "x" * (2**20 + 1))))
    lines = images.diff(old, new)
    assert "  added    /app/long.txt: text of 1,048,577 bytes (CUT: more than 1,048,576)" in lines
    assert "+rate = 0.2" in lines
    assert "  added    /srv/last.py: text (CUT)" in lines
    assert lines[-1] == "CUT: the diffs of 102 listed files. To see them, specify a file or folder as PATH."
    assert "+send()" in images.diff(old, new, within=["/srv"])


def test_a_text_that_was_not_kept_is_downloaded_again(images: Images, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layer_reader, "MOST_CACHED_BYTES", 0)
    assert "+rate = 0.2" in images.diff(images.image(BASE, CODE), images.image(BASE, EDITED))


def test_too_many_entries_are_refused(images: Images, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layer_reader, "MOST_ENTRIES", 3)
    with pytest.raises(CliError, match="more than 3 entries"):
        images.diff(images.image(CODE), images.image(EDITED))


def test_memory_does_not_grow_with_a_layer(images: Images) -> None:
    old = images.image(CODE)
    new = images.image(layer(file("opt/weights.bin", bytes(40 * 2**20))), CODE)
    tracemalloc.start()
    try:
        assert "  added    /opt/weights.bin: binary file of 41,943,040 bytes" in images.diff(old, new)
        assert tracemalloc.get_traced_memory()[1] < 8 * 2**20
    finally:
        tracemalloc.stop()


def test_a_layer_must_be_the_one_that_an_engine_would_find_in_its_store(images: Images) -> None:
    with pytest.raises(CliError, match="digest does not match the image's settings"):
        images.diff(images.image(CODE), images.image(EDITED, compress=lambda _: CODE))


def test_a_manifest_that_can_be_read_in_two_ways_is_refused(images: Images) -> None:
    old = images.image(CODE)
    fields = json.loads(images.manifests[old["digest"]])
    with pytest.raises(CliError, match="a field appears twice"):
        images.diff(old, images.add_manifest(fields | {"Layers": []}, MANIFEST))
    with pytest.raises(CliError, match="both an index and an image"):
        images.diff(old, images.add_manifest(fields | {"manifests": [old]}, INDEX))
    with pytest.raises(CliError, match="obsolete schema 1"):
        images.diff(old, images.add_manifest(fields | {"schemaVersion": 1, "fsLayers": []}, MANIFEST))
