"""The end of a job."""

import json
from typing import Any

import pytest
from unit.operator.hub.world import NOW, World, record, started

from umbel.common.contracts import exit_codes
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.planning.plan import Apply, SetStatus

VOLUME = ("PersistentVolumeClaim", "default", "digits-model-0f3c2a9e")


def complete() -> World:
    world = started()
    world.serve("Complete", 3, reason="RoundsDone")
    world.settle()
    return world


def test_silos_get_the_final_model_before_anything_stops() -> None:
    world = complete()
    assert world.said("Complete") == ("True", "RoundsDone")
    assert world.status["completionTime"] == timestamp(NOW)
    assert world.replicas == 1
    assert set(world.desired().values()) == {"Running"}
    world.ends(0)
    world.settle()
    assert world.replicas == 0
    assert set(world.desired().values()) == {"Finished"}
    assert world.said("Progressing") == ("False", "Complete")
    assert world.said("ServerReady") == ("False", "Ended")


@pytest.mark.parametrize("phase", ["Complete", "Failed"])
def test_a_server_that_has_handed_over_is_stopped_once_its_outcome_is_recorded(phase: str) -> None:
    world = started()
    world.serve(phase, 3, handedOver=True)
    world.one_pass()
    assert (world.has(phase), world.replicas, set(world.desired().values())) == (True, 1, {"Running"})
    world.settle()
    assert (world.replicas, set(world.desired().values())) == (0, {"Finished"})
    assert (world.said("ServerReady"), world.status["model"]["round"]) == (("False", "Ended"), 3)


@pytest.mark.parametrize("code", [exit_codes.STOPPED, 137])
def test_a_server_that_was_scaled_to_zero_is_not_started_again(code: int) -> None:
    """The kubelet restarts a server that has ended. Once it stops that one, the pod may show only the second exit."""
    world = complete()
    world.ends(0)
    terminating = world.pod
    world.settle()
    world.pod, world.now = terminating, NOW + 30
    world.ends(code, restarts=1)
    world.settle()
    assert (world.replicas, set(world.desired().values())) == (0, {"Finished"})


def test_a_server_that_answers_is_given_time_for_slow_downloads() -> None:
    world = complete()
    world.now = NOW + 90 + 4 * 600
    world.settle()
    assert world.replicas == 1
    world.now += 1
    world.settle()
    assert world.replicas == 0


def test_a_server_that_neither_ends_nor_answers_is_given_ninety_seconds() -> None:
    world = complete()
    world.server, world.silent_since = None, NOW
    world.now = NOW + 90
    world.settle()
    assert world.replicas == 1
    world.now = NOW + 91
    world.settle()
    assert world.replicas == 0


def test_the_counts_of_silos_stay_at_the_end() -> None:
    world = complete()
    world.ends(0)
    world.settle()
    assert world.status["silos"].items() >= {"ready": 4, "total": 4, "summary": "4/4"}.items()


def test_status_and_volume_describe_the_model() -> None:
    world = complete()
    assert world.status["model"] == {
        "round": 3,
        "digest": "sha256:0",
        "volume": "digits-model-0f3c2a9e",
        "path": "job/model",
    }
    world.ends(0)
    world.settle()
    annotations = world.objects[VOLUME]["metadata"]["annotations"]
    assert json.loads(annotations[names.MODEL]) == {"digest": "sha256:0", "path": "job/model", "round": 3}
    assert annotations[names.FINISHED] == timestamp(NOW)


def test_a_volume_that_was_removed_after_the_end_is_not_made_again() -> None:
    world = complete()
    world.ends(0)
    world.settle()
    del world.objects[VOLUME]
    assert world.plan().actions == ()


@pytest.mark.parametrize("phase", ["Training", "Complete", "Gathering"])
def test_failed_stays_failed(phase: str) -> None:
    world = started()
    world.serve("Failed", 1, reason="TooManyFailures", message="5 attempts of round 2 failed")
    world.settle()
    assert world.said("Failed") == ("True", "TooManyFailures")
    world.serve(phase, 3, epoch=2)
    world.settle()
    assert world.said("Failed") == ("True", "TooManyFailures")
    assert world.condition("Failed")["message"] == "5 attempts of round 2 failed"
    assert not world.has("Complete")
    world.now += 1000
    world.settle()
    assert world.replicas == 0
    world.change(suspend=True)
    world.settle()
    world.change(suspend=False)
    world.settle()
    assert world.said("Failed") == ("True", "TooManyFailures")
    assert world.replicas == 0


@pytest.mark.parametrize(("phase", "unchanged"), [("Gathering", 10_000), ("Training", 900), ("Closing", 300)])
def test_a_server_that_works_ends_its_job_itself(phase: str, unchanged: int) -> None:
    """The server counts only the time in which it ran."""
    world = started(activeDeadlineSeconds=100)
    world.now = NOW + 10_000
    world.serve(phase)
    world.now += unchanged
    world.settle()
    assert not world.has("Failed")


@pytest.mark.parametrize(
    ("phase", "deadline", "last"),
    [
        ("Closing", 100, 300),
        ("Releasing", 100, 300),
        ("Training", 100, 900),
        ("Evaluating", 100, 900),
        ("Closing", 5000, 5060),
    ],
)
def test_the_operator_ends_a_job_whose_server_hangs_after_its_deadline(phase: str, deadline: int, last: int) -> None:
    world = started(activeDeadlineSeconds=deadline)
    world.serve(phase, rounds=2)
    world.now = NOW + last
    world.settle()
    assert (world.has("Failed"), world.plan().again) == (False, 1)
    world.now += 1
    world.settle()
    assert world.said("Failed") == ("True", "DeadlineExceeded")
    assert f"the server hangs in phase {phase}" in world.condition("Failed")["message"]
    assert (world.replicas, set(world.desired().values())) == (0, {"Finished"})
    assert (world.status["model"]["round"], VOLUME in world.objects) == (2, True)


@pytest.mark.parametrize(
    "spec", [{"model": {"output": {"uri": "s3://models/m"}}}, {"tracking": {"mlflow": "https://mlflow.example.org"}}]
)
def test_a_long_upload_of_the_final_model_is_not_a_hang(spec: dict[str, Any]) -> None:
    world = started(activeDeadlineSeconds=100, **spec)
    world.serve("Releasing", rounds=2, copying=True)
    world.now = NOW + 10_000
    world.settle()
    assert (world.has("Failed"), world.replicas) == (False, 1)
    world.serve("Complete", rounds=2)
    world.settle()
    assert world.has("Complete")


def test_a_job_with_an_output_may_still_hang_in_the_release_of_a_round() -> None:
    world = started(activeDeadlineSeconds=100, model={"output": {"uri": "s3://models/m"}})
    world.serve("Releasing", rounds=2, copying=False)
    world.now = NOW + 10_000
    world.settle()
    assert world.condition("Failed")["reason"] == "DeadlineExceeded"


def test_a_program_has_time_for_a_question_and_for_computing_in_each_attempt() -> None:
    app = {"image": "registry.example.org/digits:1", "client": "client:app", "program": "program:main"}
    world = started(activeDeadlineSeconds=100, app=app, rounds={"timeoutSeconds": 600})
    world.serve(round=1, attempt=1)
    first = world.server
    world.serve(round=1, attempt=2)
    assert world.server != first, "the operator sees that it moves"
    for seconds, failed in ((1500, False), (1501, True)):
        world.now = NOW + seconds
        world.settle()
        assert world.has("Failed") == failed


def test_a_server_that_runs_and_never_answers_points_to_the_jobs_code() -> None:
    world = started(activeDeadlineSeconds=100)
    world.server = None
    world.settle()
    world.now = NOW + 400
    world.settle()
    assert "runs but does not answer; check whether the job's `initial`" in world.condition("Failed")["message"]


def test_the_operator_ends_a_job_whose_server_is_silent_after_its_deadline() -> None:
    world = started(activeDeadlineSeconds=100)
    world.now = NOW + 50
    world.ends(137)
    world.now = NOW + 350
    world.settle()
    assert not world.has("Failed")
    assert world.plan().again == 1
    world.now = NOW + 351
    world.settle()
    assert world.said("Failed") == ("True", "DeadlineExceeded")
    assert world.replicas == 0
    assert set(world.desired().values()) == {"Finished"}


def test_the_deadline_starts_anew_after_an_uninstallation_that_kept_the_job() -> None:
    """The uninstallation scales the job's server to zero and removes its digest."""
    world = started(activeDeadlineSeconds=100)
    world.one("StatefulSet")["spec"]["replicas"] = 0
    del world.one("StatefulSet")["metadata"]["annotations"][names.DIGEST]
    world.pod = world.server = None
    world.applied, world.silent_since = {}, NOW
    world.now = NOW + 10**6
    world.settle()
    assert not world.has("Failed")
    assert world.replicas == 1
    assert world.status["startTime"] == timestamp(world.now)


def test_an_earlier_crash_is_not_mistaken_for_the_end() -> None:
    """While the server hands out the final model, its pod's status still shows the crash."""
    world = started()
    world.ends(1)
    crashed = world.pod["status"]["containerStatuses"][0]["state"]
    world.now += 10
    world.serve("Complete", 3)
    world.pod["status"]["containerStatuses"][0]["lastState"] = crashed
    world.settle()
    assert world.has("Complete")
    assert world.replicas == 1


def test_the_volume_describes_the_model_before_the_job_is_complete() -> None:
    """The job may be deleted at any time after it is Complete."""
    world = started()
    world.serve("Complete", 3)
    plan = world.plan()
    (noted,) = [a for a in plan.actions if isinstance(a, Apply) and a.obj["kind"] == VOLUME[0]]
    assert json.loads(noted.obj["metadata"]["annotations"][names.MODEL])["round"] == 3
    assert any(isinstance(action, SetStatus) for action in plan.actions)


def test_a_job_without_time_to_live_waits_until_its_silos_have_the_model() -> None:
    world = started(ttlSecondsAfterFinished=0)
    world.serve("Complete", 3)
    world.settle()
    assert world.has("Complete")
    assert not world.plan().delete_job
    world.ends(0)
    assert world.plan().delete_job


def test_the_deadline_starts_anew_after_a_suspension() -> None:
    world = started(activeDeadlineSeconds=100)
    world.change(suspend=True)
    world.settle()
    assert world.replicas == 0
    assert set(world.desired().values()) == {"Suspended"}
    assert world.said("Suspended") == ("True", "Suspended")
    assert world.said("Progressing") == ("False", "Suspended")
    assert "startTime" not in world.status
    world.now = NOW + 10_000
    assert world.plan().actions == ()
    world.change(suspend=False)
    world.settle()
    assert world.replicas == 1
    assert set(world.desired().values()) == {"Running"}
    assert world.said("Suspended") == ("False", "Resumed")
    assert [event.type for event in world.events if event.reason == "Resumed"] == ["Normal"]
    assert world.status["startTime"] == timestamp(world.now)
    assert not world.has("Failed")


def test_a_job_that_begins_suspended_has_everything_but_a_pod() -> None:
    world = World(suspend=True)
    world.settle()
    assert world.replicas == 0
    assert set(world.desired().values()) == {"Suspended"}
    assert world.plan().actions == ()


def test_a_job_is_deleted_after_its_time_to_live() -> None:
    world = started(ttlSecondsAfterFinished=300)
    world.now = NOW + 1000
    assert not world.plan().delete_job
    world.serve("Complete", 3)
    world.settle()
    world.ends(0)
    world.settle()
    assert world.plan().again == 300
    world.now += 299
    assert not world.plan().delete_job
    world.now += 1
    plan = world.plan()
    assert plan.delete_job
    assert plan.actions == ()


def test_without_a_time_to_live_a_job_stays() -> None:
    world = complete()
    world.ends(0)
    world.now += 10**8
    assert not world.plan().delete_job


def test_a_job_whose_server_ended_with_status_0_does_not_fail_at_its_deadline() -> None:
    """The operator could not reach the server's admin port for a while, and the server has ended meanwhile."""
    world = started(activeDeadlineSeconds=100)
    world.now = NOW + 50
    world.ends(exit_codes.DONE)
    world.now = NOW + 400
    world.settle()
    assert not world.has("Failed"), world.condition("Failed")


@pytest.mark.parametrize("deadline", [100, 86_400])
def test_a_job_is_complete_if_its_server_ended_with_status_0_and_stays_silent(deadline: int) -> None:
    world = started(activeDeadlineSeconds=deadline)
    world.serve(rounds=1)
    world.settle()
    world.ends(exit_codes.DONE)
    world.now = NOW + 300
    world.settle()
    assert not world.has("Complete")
    assert world.plan().again == 1
    world.now += 1
    world.settle()
    assert world.said("Complete") == ("True", "ServerExited")
    assert (world.replicas, set(world.desired().values())) == (0, {"Finished"})
    annotations = world.objects[VOLUME]["metadata"]["annotations"]
    assert annotations[names.FINISHED] == timestamp(world.now)
    assert names.MODEL not in annotations, "the model of round 1 is not the final one"
    assert "model" not in world.status


def test_a_job_is_complete_before_the_pod_of_a_lost_node_takes_the_exit_code_away() -> None:
    world = started()
    world.ends(exit_codes.DONE)
    world.pod_node_lost = NOW - 300
    world.one_pass()
    assert (world.said("Complete"), world.deleted) == (("True", "ServerExited"), [])


def test_a_server_that_has_trained_is_given_three_starts_again() -> None:
    """Its volume was late twice. Then it trained for days, until the volume was away for a moment."""
    world = started()
    world.ends(2, "umbel: /state cannot be read", restarts=0)
    world.settle()
    world.ends(2, "umbel: /state cannot be read", restarts=1)
    world.settle()
    world.serve(rounds=2)
    world.settle()
    world.now += 5 * 86_400
    world.settle()
    assert world.said("Progressing") == ("True", "Training")
    world.ends(2, "umbel: /state cannot be written", restarts=2)
    world.settle()
    assert not world.has("Failed"), world.condition("Failed")


def test_a_complete_job_counts_the_silos_whose_reports_were_late() -> None:
    world = started()
    world.obj["status"]["silos"] = {"ready": 3, "total": 4, "summary": "3/4"}
    world.serve("Complete", 3, reason="RoundsDone")
    world.settle()
    assert world.status["silos"].items() >= {"ready": 4, "total": 4, "summary": "4/4"}.items()


def test_a_complete_job_counts_the_silos_that_were_connected_at_its_end() -> None:
    """The agents' reports lag, and only three of the four silos were in the last round."""
    world = started()
    world.serve("Complete", rounds=3, connected=4, history=[record(3, full=3)])
    world.obj["status"]["silos"] = {"ready": 0, "total": 4, "summary": "0/4"}
    world.settle(agents=False)
    assert world.status["silos"]["summary"] == "4/4"
