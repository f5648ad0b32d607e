"""A job's code may leave read-only folders, as when it copies a write-protected dataset. They are removed too."""

import os
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from umbel_operator.agent.storage import directory
from umbel_operator.agent.trials.folders import remove_abandoned


@pytest.fixture
def state_dir() -> Iterator[Path]:
    """Root can remove anything, so it runs the test as another user, who may not look into pytest's folders."""
    user = os.geteuid()
    with tempfile.TemporaryDirectory() as folder:
        os.chown(folder, user or 12345, -1)
        os.seteuid(user or 12345)
        try:
            yield Path(folder)
        finally:
            os.seteuid(user)


@pytest.mark.parametrize(
    "remove",
    [directory.remove_all, directory.remove_scratch, lambda folder: remove_abandoned(folder.parents[1])],
    ids=["deleted", "retained", "trial"],
)
def test_a_copy_of_the_dataset_is_removed(remove: Callable[[Path], None], state_dir: Path) -> None:
    folder = state_dir / "trials/one"
    copy = folder / "tmp/scans"
    (copy / "first").mkdir(parents=True)
    dataset = state_dir / "dataset"
    dataset.mkdir(mode=0o500)
    (copy / "link").symlink_to(dataset)
    for file in (copy / "first/scan", folder / directory.OWNER, folder.with_suffix(directory.TRIAL_LOCK)):
        file.touch()
    (copy / "first").chmod(0o000)
    copy.chmod(0o555)
    remove(folder)
    assert not (folder / "tmp").exists()
    assert dataset.stat().st_mode & 0o777 == 0o500
