"""The count of a dataset's entries that a job cannot read. A link to nowhere is what a container makes of one that
leads out of the dataset; tests/agent/test_confinement.py has that with real engines."""

import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from umbel_operator.agent.confinement import probe
from umbel_operator.agent.confinement.findings import Promises
from umbel_operator.agent.confinement.in_pod import probe_warning
from umbel_operator.agent.confinement.probe_report import probe_command
from umbel_operator.agent.confinement.probe_result import SLURM_REPORT, collect_from_slurm
from umbel_operator.agent.maintenance.containers import count_unreachable_entries
from umbel_operator.agent.settings.site_datasets import SiteDataset

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="containers require Linux")


@pytest.fixture
def cohort(tmp_path: Path) -> Path:
    """Has five entries that can be read, and one that cannot."""
    folder = tmp_path / "cohort"
    (folder / "p1").mkdir(parents=True)
    (folder / "lost+found").mkdir(mode=0)
    os.mkfifo(folder / "p1/rows.csv")  # opening it would hang
    (folder / "p1/up").symlink_to("..")
    (folder / "p2").symlink_to("p1")
    (folder / "p1/copy.csv").symlink_to("rows.csv")
    (folder / "p1/scan").symlink_to("../../archive/scan")
    return folder


def test_a_batch_job_starts_and_its_log_names_the_count(cohort: Path, tmp_path: Path) -> None:
    folder = tmp_path / "clients/job"
    (folder / "state").mkdir(parents=True)
    paths = probe.Paths([str(cohort), str(cohort / "p1")], [])  # the second stands for a volume within the first
    promises = Promises(engine="Slurm", image="i", dataset="ward", paths=paths, has_network=True)
    command = probe_command("slurm", paths, str(folder / SLURM_REPORT), promises.model_dump_json())
    assert subprocess.check_output([sys.executable, *command[1:], "/bin/echo", "started"]) == b"started\n"
    (message,) = (line for line in collect_from_slurm(folder) if line.startswith("entries"))
    assert f"cannot read 1 of the dataset's 6 entries, such as '{cohort}/p1/scan'; replace links" in message


def test_a_pods_message_has_a_warning_only_if_something_is_unreadable(cohort: Path, tmp_path: Path) -> None:
    def warning() -> str:
        command = probe_command("pod", probe.Paths([str(cohort)], []), str(tmp_path / "message"))
        subprocess.run([sys.executable, *command[1:]], check=True, capture_output=True)
        end = {"exitCode": 0, "message": (tmp_path / "message").read_text()}
        return probe_warning({"initContainerStatuses": [{"name": "probe", "state": {"terminated": end}}]})

    assert warning().startswith("the job cannot read 1 of the dataset's 6 entries")
    (cohort / "p1/scan").unlink()
    assert warning() == ""


def test_a_share_that_hangs_gives_a_partial_count(cohort: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "COUNT_SECONDS", 0.01)
    answered = threading.Event()
    count = probe.count_entries([str(cohort)], lambda _: answered.wait())
    answered.set()
    assert (count.is_partial, "a partial count" in count.describe()) == (True, True)


def test_without_an_image_the_links_are_judged_on_the_machine(cohort: Path, tmp_path: Path) -> None:
    (tmp_path / "archive").mkdir()
    (tmp_path / "archive/scan").touch()
    (cohort / "absolute").symlink_to(cohort / "p1")
    assert count_unreachable_entries(SiteDataset(path=str(cohort)))[:2] == (7, 2)
    volumes = [{"path": f"{tmp_path}/archive", "mountPath": "/archive"}]
    count = count_unreachable_entries(SiteDataset.model_validate({"path": str(cohort), "volumes": volumes}))
    assert (count.unreadable, count.first) == (1, repr(f"{cohort}/absolute"))
