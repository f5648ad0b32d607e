"""Journeys share an image or a reference result only if all its inputs are the same."""

import os
import re
from pathlib import Path

import pytest
from umbel_cluster import images
from umbel_cluster.tools import CHECKOUT

from . import cache_keys, datasets
from .cache_keys import image_key, reference_key
from .table import SILOS, Journey

PLAIN = Journey("script", "pods", "plain", "none")


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    file = tmp_path / "runtime/umbel/module.py"
    file.parent.mkdir(parents=True)
    file.write_text("a = 1")
    monkeypatch.setattr(cache_keys, "SOURCES", [tmp_path / "runtime"])
    return file


def keys_of(journey: Journey, folder: Path) -> tuple[str, str]:
    return image_key(journey.uninterrupted(SILOS)), reference_key(journey.reference(SILOS), folder / "data")


def test_any_change_to_the_sources_changes_both_keys(source: Path, tmp_path: Path) -> None:
    def edit_with_same_size_and_time() -> None:
        before = source.stat()
        source.write_text("a = 2")
        os.utime(source, ns=(before.st_atime_ns, before.st_mtime_ns))

    moved = source.with_name("moved.py")
    seen = set(keys_of(PLAIN, tmp_path))
    for change in (
        edit_with_same_size_and_time,
        lambda: source.chmod(0o755),
        lambda: source.rename(moved),
        moved.unlink,
    ):
        change()
        keys = keys_of(PLAIN, tmp_path)
        assert seen.isdisjoint(keys)
        seen.update(keys)


@pytest.mark.usefixtures("source")
@pytest.mark.parametrize(
    ("change", "shares_image", "shares_reference"),
    [
        ({"event": "deadline"}, True, True),
        ({"event": "slow-validation"}, True, True),
        ({"job": "secure"}, True, False),
        ({"job": "int4"}, True, False),
        ({"job": "config"}, False, False),
        ({"job": "study"}, False, False),
        ({"code": "trainer"}, False, False),
    ],
    ids=str,
)
def test_what_journeys_share(
    change: dict[str, str], shares_image: bool, shares_reference: bool, tmp_path: Path
) -> None:
    one, other = keys_of(PLAIN, tmp_path), keys_of(PLAIN._replace(**change), tmp_path)
    assert (one[0] == other[0], one[1] == other[1]) == (shares_image, shares_reference)


@pytest.mark.usefixtures("source")
def test_a_reference_depends_on_the_data_but_not_on_its_location(tmp_path: Path) -> None:
    for name in "ab":
        datasets.write(tmp_path / name / "data", SILOS)
    assert keys_of(PLAIN, tmp_path / "a") == keys_of(PLAIN, tmp_path / "b")
    datasets.spoil(tmp_path / "b/data/west", "script")
    assert keys_of(PLAIN, tmp_path / "a") != keys_of(PLAIN, tmp_path / "b")


@pytest.mark.parametrize(
    ("folder", "sources"), [("client_image", images.SOURCES), ("control_image", images.CONTROL_SOURCES)]
)
def test_the_key_of_an_image_covers_every_file_that_it_copies(folder: str, sources: list[str]) -> None:
    copies = re.findall(r"^COPY (?!--from)(.*) \S+$", (CHECKOUT / folder / "Containerfile").read_text(), re.MULTILINE)
    assert {Path(name).parts[0] for names in copies for name in names.split()} == {folder, *sources}
