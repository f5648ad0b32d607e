"""The lines that `SubmittedJob.wait` prints."""

import pytest

from umbel_operator.cli.submit.progress import JobProgress
from umbel_operator.hub.manifests.common import SERVER
from umbel_operator.hub.planning.server_pod import pod_state


@pytest.mark.parametrize(
    ("phase", "text"), [("evaluate", "loss 0.25, accuracy 0.9"), ("train", "training loss 0.25, training accuracy 0.9")]
)
def test_the_progress_has_the_latest_metrics(phase: str, text: str, capsys: pytest.CaptureFixture[str]) -> None:
    metrics = [{"phase": phase, "name": "accuracy", "value": 0.9}, {"phase": phase, "name": "loss", "value": 0.25}]
    status = {"round": {"number": 1, "total": 4, "progress": "1/4"}, "metrics": metrics}
    JobProgress().show({"metadata": {"name": "study"}, "spec": {}, "status": status})
    assert f"1/4 rounds, {text}" in capsys.readouterr().out


def test_the_progress_names_a_starting_server_only_once() -> None:
    """The job's condition puts "the server: " before this message."""
    pod = {"status": {"containerStatuses": [{"name": SERVER, "state": {"running": {}}}]}}
    assert pod_state(pod).message == "its process is starting"


def test_a_server_that_starts_after_a_crash_says_so() -> None:
    container = {"name": SERVER, "state": {"running": {}}, "lastState": {"terminated": {"exitCode": 139}}}
    assert pod_state({"status": {"containerStatuses": [container]}}).message.endswith("it ended with status 139")


def test_no_secret_is_blamed_for_a_command_that_cannot_start() -> None:
    container = {"name": SERVER, "state": {"waiting": {"reason": "RunContainerError"}}}
    assert "Secret" not in pod_state({"status": {"containerStatuses": [container]}}).message
