"""Which files a package's line stands for, and which are listed whatever its metadata claims."""

import base64
import hashlib
import posixpath

import pytest
from hand_made_images import Images, Member, file, layer, link, listed_paths

from umbel_operator.image_diff.layer import LARGEST_KEPT_BYTES

SITE = "/opt/umbel/lib/python3.13/site-packages"


def package(name_and_version: str, files: dict[str, str], site: str = SITE) -> list[Member]:
    """Returns an installed package, whose RECORD lists all these files."""
    info = f"{name_and_version}.dist-info"
    files = files | {f"{info}/METADATA": ""}
    hashes = {path: base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()) for path, text in files.items()}
    record = "".join(f"{path},sha256={digest.decode().rstrip('=')},1\r\n" for path, digest in hashes.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\r\n"
    return [file(posixpath.normpath(f"{site}/{path}"), text) for path, text in files.items()]


BASE = layer(
    *package("numpy-2.1", {"numpy/__init__.py": "", "numpy/core.py": ""}),
    *package("six-1.0", {"six.py": ""}),
    *package("protobuf-5", {"google/protobuf/__init__.py": ""}),
    file(f"{SITE}/unrecorded/__init__.py"),
    file(f"{SITE}/hooks.pth", "import early_hook\n"),
    file("/etc/python3.13/sitecustomize.py", "import crash_hook\n"),
    link("/usr/lib/python3.13/sitecustomize.py", "/etc/python3.13/sitecustomize.py"),
    file("/opt/umbel/bin/python"),
)
MANY = {f"sklearn/part{number}.py": "code\n" for number in range(600)}


def diff(old: list[Member], new: list[Member], *more: bytes, **options) -> list[str]:
    images = Images()
    return images.diff(images.image(BASE, layer(*old)), images.image(BASE, layer(*new), *more), **options)


def test_an_added_package_is_one_line_after_the_jobs_files() -> None:
    added = package("scikit_learn-1.5", MANY | {"../../../bin/learn": "#!python\n"})
    bytecode = file(f"{SITE}/sklearn/__pycache__/part0.cpython-313.pyc", b"\0")
    assert diff([file("app/train.py", "a\n")], [file("app/train.py", "b\n")], layer(*added, bytecode)) == [
        *("", "Files", "  changed  /app/train.py: text"),
        *("", "--- a/app/train.py", "+++ b/app/train.py", "@@ -1 +1 @@", "-a", "+b"),
        *("", "Packages", "  added    scikit-learn (Python): 1.5 (606 paths in sklearn)"),
        *("", "Files outside /app", "  added    /opt/umbel/bin/learn: text, from scikit-learn (Python)"),
        *("", "Differences: 0 in the settings, and 608 in the files."),
        "Of those files: 1 in /app, 606 in the packages above (--all lists them), and 1 elsewhere.",
    ]


def test_all_lists_package_files_without_their_text() -> None:
    lines = diff([], [file("app/requirements.txt", "learn\n")], layer(*package("learn-1", MANY)), list_all=True)
    assert {f"{SITE}/{path}" for path in MANY} <= listed_paths(lines)
    assert [line for line in lines if line.startswith("+")] == ["+++ b/app/requirements.txt", "+learn"]


@pytest.mark.parametrize("options", [{"list_all": True, "within": ["/app", SITE]}, {"within": ["/app", SITE]}])
def test_every_file_can_be_listed_without_cutting_the_jobs_files(options: dict) -> None:
    lines = diff([], [file("app/requirements.txt", "learn\n")], layer(*package("learn-1", MANY)), **options)
    assert {f"{SITE}/{path}" for path in MANY} <= listed_paths(lines)
    assert lines.index("+learn") < lines.index("+code")


def test_upgraded_removed_and_namespace_packages_are_one_line_each() -> None:
    old = package("a-1", {"a/kept.py": "1", "a/gone.py": ""}) + package("b-1", {"b.py": ""})
    new = package("a-2", {"a/kept.py": "2"}) + package("c-1", {"google/auth/__init__.py": ""})
    assert diff(old, new)[1:-3] == [
        "Packages",
        "  changed  a (Python): 1 -> 2 (8 paths in a)",
        "  deleted  b (Python): 1 (4 paths in b.py)",
        "  added    c (Python): 1 (5 paths in google)",
    ]


@pytest.mark.parametrize(
    "path",
    [
        *("numpy/core.py", "numpy/new/module.py", "numpy/__pycache__/core.cpython-313.pyc", "numpy.py"),
        *("six/__init__.py", "six.abi3.so", "__pycache__/six.cpython-313.pyc", "unrecorded/more.py"),
        *("google/__init__.py", "google.py", "google/protobuf.py", "umbel/script.py"),
        *("new.pth", "sitecustomize.py", "usercustomize/__init__.py", "early_hook/__init__.py", "crash_hook.py"),
        *("new-1.dist-info/entry_points.txt", "../os.py", "../../../bin/python", "../../../bin/pyvenv.cfg"),
    ],
)
def test_a_record_cannot_hide_a_file(path: str) -> None:
    lines = diff([], package("new-1", {path: "[umbel.transports]\n", "new/code.py": ""}))
    assert f"+++ b{posixpath.normpath(f'{SITE}/{path}')}" in lines
    assert f"{SITE}/new/code.py" not in listed_paths(lines)


@pytest.mark.parametrize(
    ("old", "new", "path"),
    [
        (package("umbel-1", {"umbel/a.py": "1"}), package("umbel-2", {"umbel/a.py": "2"}), "umbel/a.py"),
        (package("a_b-1", {"a.py": "1"}), package("A.b-1", {"a.py": "2"}) + package("c-1", {}), "a.py"),
        (package("a-1", {"six.py": ""}), package("a-2", {"six.py": "2"}), "six.py"),
        ([], package("six-2.0", {"six.py": "2"}), "six.py"),
    ],
    ids=["Umbel", "respelled name", "claimed earlier", "second version"],
)
def test_an_apparent_upgrade_cannot_hide_a_file(old: list[Member], new: list[Member], path: str) -> None:
    assert f"{SITE}/{path}" in listed_paths(diff(old, new))


@pytest.mark.parametrize(("prefix", "module"), [("/usr", "six.py"), ("/app", "new.py")])
def test_another_site_packages_folder_cannot_hide_a_file(prefix: str, module: str) -> None:
    site = f"{prefix}/lib/python3.13/site-packages"
    assert f"{site}/{module}" in listed_paths(diff([], package("new-1", {module: ""}, site)))


@pytest.mark.parametrize(
    "later",
    [
        file(f"{SITE}/a/b.py", "patched"),
        file(f"{SITE}/a/b.py", mode=0o4755),
        link(f"{SITE}/a/b.py", "c"),
        file(f"{SITE}/a/c.py"),
    ],
    ids=["content", "setuid", "link", "unlisted"],
)
def test_a_file_that_differs_from_the_record_is_listed(later: Member) -> None:
    lines = diff([], package("a-1", {"a/__init__.py": "", "a/b.py": ""}), layer(later))
    assert listed_paths(lines) == {later[0].name}


def test_nothing_is_summarized_if_a_startup_file_cannot_be_read() -> None:
    lines = diff([], package("a-1", {"a.py": ""}), layer(link(f"{SITE}/other.pth", "/tmp/text")))
    assert f"{SITE}/a.py" in listed_paths(lines)


def test_nothing_is_summarized_if_a_startup_file_is_too_large() -> None:
    lines = diff([], package("a-1", {"a.py": ""}), layer(file(f"{SITE}/other.pth", "#" * (LARGEST_KEPT_BYTES + 1))))
    assert f"{SITE}/a.py" in listed_paths(lines)


def test_a_vendored_copy_is_not_an_installed_package() -> None:
    tools = package("tools-1", {"tools/_vendor/wheel-2.dist-info/METADATA": ""})
    assert diff([], tools)[1:-3] == ["Packages", "  added    tools (Python): 1 (7 paths in tools)"]
    lines = diff(tools, tools + package("wheel-2", {"wheel.py": "code"}))
    assert lines[1:-3] == ["Packages", "  added    wheel (Python): 2 (4 paths in wheel.py)"]
