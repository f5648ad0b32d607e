"""The hub's passes over a FederatedJob from its creation to its end."""

import dataclasses

import pytest
from unit.operator.hub.world import NOW, SILOS, World, started

from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.job_queue import STALL_SECONDS
from umbel_operator.hub.planning.plan import RESYNC_SECONDS, Apply, Delete, InstructServer, RecordEvent, SetStatus


def test_clients_are_made_once_the_server_has_an_address() -> None:
    world = World()
    first = [action.obj["kind"] for action in world.one_pass().actions if isinstance(action, Apply)]
    assert first[-1] == "StatefulSet"
    needed = ["ConfigMap", "NetworkPolicy", "PersistentVolumeClaim", "Secret", "Service", "Service", "ServiceAccount"]
    assert sorted(first[:-1]) == needed
    second = [action.obj for action in world.one_pass().actions if isinstance(action, Apply)]
    assert [obj["kind"] for obj in second] == ["FederatedClient"] * 4
    assert {obj["metadata"]["namespace"] for obj in second} == {f"umbel-silo-{name}" for name in SILOS}
    assert {obj["spec"]["server"]["url"] for obj in second} == {"grpcs://10.96.3.4:8443"}
    assert world.status["endpoint"] == "grpcs://10.96.3.4:8443"


def test_certificates_are_signed_while_a_load_balancer_gets_its_address() -> None:
    world = World(server={"expose": {"type": "LoadBalancer"}})
    world.settle()
    assert len(world.clients) == 4
    assert all("server" not in client["spec"] for client in world.clients.values())
    assert world.said("Progressing") == ("True", "WaitingForEndpoint")


def test_the_passes_settle_and_another_operator_writes_nothing() -> None:
    world = started()
    world.now += 3600
    assert world.plan().actions == ()
    world.applied = {}
    assert world.plan().actions == ()
    world.instructions = None
    (tell,) = world.plan().actions
    assert isinstance(tell, InstructServer)


def test_changes_by_others_are_corrected() -> None:
    world = started()
    world.one("StatefulSet")["spec"]["replicas"] = 3
    (apply,) = world.plan().actions
    assert isinstance(apply, Apply)
    assert apply.obj["spec"]["replicas"] == 1
    del world.objects["NetworkPolicy", "default", "digits-server"]
    assert len(world.plan().actions) == 2


def test_a_server_is_told_its_members_and_again_after_a_restart() -> None:
    world = World()
    world.settle()
    world.serve()
    (told,) = [action.instructions for action in world.plan().actions if isinstance(action, InstructServer)]
    assert (told.epoch, told.members, told.total) == (1, frozenset(SILOS), 3)
    world.settle()
    world.serve(epoch=2)
    assert world.plan().actions == (InstructServer(dataclasses.replace(told, epoch=2)),)


def report(world: World, silo: str, reason: str) -> None:
    """Reports the client's state, as the silo's agent does."""
    (client,) = (client for client in world.clients.values() if client["spec"]["silo"] == silo)
    conditions = [c for c in client["status"]["conditions"] if c["type"] != "Ready"]
    ready = {"type": "Ready", "status": str(reason == "Running"), "reason": reason}
    client["status"] = {"conditions": [*conditions, ready]}


def told_queued(world: World) -> list[frozenset[str]]:
    return [action.instructions.queued for action in world.one_pass().actions if isinstance(action, InstructServer)]


@pytest.mark.parametrize(
    ("reason", "is_awaited"),
    [
        *((reason, True) for reason in ("WaitingForCertificate", "Pending", "StillPending", "Running")),
        *((reason, False) for reason in ("ImagePullBackOff", "CrashLoopBackOff", "Queued")),
        ("Unschedulable", True),
        ("PullingImage", True),
        ("DatabaseUnreachable", True),
        ("SnapshotFailed", False),
        ("NoReport", False),
    ],
)
def test_the_server_is_told_which_clients_are_starting(reason: str, is_awaited: bool) -> None:
    world = started()
    report(world, "hospital-b", reason)
    world.one_pass()
    assert ("hospital-b" in world.instructions.starting) == is_awaited
    assert world.instructions.is_pulling == (reason == "PullingImage")
    world.change(approvalWaitSeconds=0)
    world.settle()
    assert not world.instructions.starting


@pytest.mark.parametrize("reason", ["Preempted", "NodeDrained", "WaitingForNode", "PodReplaced"])
def test_the_next_pod_after_an_eviction_gets_the_time_for_a_pull(reason: str) -> None:
    world = started()
    report(world, "hospital-b", reason)
    world.one_pass()
    assert "hospital-b" in world.instructions.starting & world.instructions.requeuing
    assert world.instructions.is_pulling


@pytest.mark.parametrize(
    ("reason", "keeps_turn"), [("PullingImage", True), ("Preempted", True), ("StillPending", False)]
)
def test_a_pull_before_round_1_does_not_cost_a_job_its_turn(reason: str, keeps_turn: bool) -> None:
    world = World()
    world.settle()
    report(world, "hospital-b", reason)
    assert world.one_pass().turn.request.queued == keeps_turn


@pytest.mark.parametrize(
    ("reason", "rounds", "is_member"),
    [("ApprovalOutdated", {}, True), ("ApprovalOutdated", {"quorum": 3}, False), ("ApprovalDenied", {}, False)],
)
def test_a_silo_that_has_to_approve_an_edit_is_awaited(reason: str, rounds: dict[str, int], is_member: bool) -> None:
    world = started(rounds={"total": 10, **rounds})
    (client,) = (client for client in world.clients.values() if client["spec"]["silo"] == "hospital-b")
    client["status"] = {"conditions": [{"type": "Accepted", "status": "False", "reason": reason}]}
    world.one_pass()
    assert ("hospital-b" in world.instructions.members) == is_member


@pytest.mark.parametrize(("uri", "is_refused"), [("~/model", True), ("file://~/m", True), ("s3://bucket/~/m", False)])
def test_a_model_is_not_written_to_the_home_folder_of_a_pod(uri: str, is_refused: bool) -> None:
    world = World(model={"output": {"uri": uri}})
    world.settle()
    assert ("spec.model.output.uri: begins with ~" in str(world.status)) == is_refused
    assert bool(world.objects) != is_refused


def test_the_server_is_told_which_clients_wait_in_a_queue() -> None:
    world = started()
    assert world.instructions is not None
    assert world.instructions.queued == frozenset()
    for reason in ("Queued", "NodesUnavailable", "PendingTimeout"):
        report(world, "hospital-b", reason)
        assert told_queued(world) == ([frozenset({"hospital-b"})] if reason == "Queued" else []), "once"
    report(world, "hospital-b", "Starting")
    assert told_queued(world) == [frozenset()]
    report(world, "hospital-b", "Queued")
    world.silo("hospital-b", alive=False)
    assert told_queued(world) == [frozenset()], "what a silent agent said last is no news"
    world.silo("hospital-b", alive=True, suspended=True)
    assert told_queued(world) == [frozenset()], "the members have changed; he is none"


def requeuing_after(world: World, *reports: str) -> list[bool]:
    """Returns whether the server has been told that hospital-b is requeuing, after each report of its agent."""
    told = []
    for reason in reports:
        report(world, "hospital-b", reason)
        world.one_pass()
        told.append("hospital-b" in world.instructions.requeuing)
    return told


def test_a_slurm_client_is_requeuing_between_two_allocations() -> None:
    world = started()
    world.silo("hospital-b", has_pods=False, uses_slurm=True)
    for reason in (
        "Preempted",
        "NodeFailed",
        "TimeLimit",
        "Stopped",
        "Ending",
        "Submitting",
        "QueueFull",
        "JobSuspended",
    ):
        assert requeuing_after(world, reason, "Running") == [True, False]
    assert requeuing_after(world, "Pending", "Queued", "Starting") == [True, False, True]
    assert requeuing_after(world, "Failed", "OutOfMemory", "StoppedEarly") == [False] * 3
    assert requeuing_after(world, "Preempted") == [True]
    world.silo("hospital-b", alive=False)
    assert requeuing_after(world, "Preempted") == [False]


def test_the_server_hears_of_a_crash_but_not_of_a_preemption() -> None:
    world = started()
    told = []
    for reason in ("Failed", "Queued", "Killed", "Preempted", "TimeLimit", "Running"):
        report(world, "hospital-b", reason)
        world.one_pass()
        told.append(world.instructions.crashed == {"hospital-b"})
    assert told == [True, False, True, False, False, False]


def test_a_starting_pod_is_requeuing_only_after_a_queue_or_an_eviction() -> None:
    world = started()
    assert requeuing_after(world, "Running", "Pending") == [False, False]
    assert requeuing_after(world, "Preempted", "Pending", "Queued", "Pending") == [True, True, False, True]
    assert requeuing_after(world, "ImagePullBackOff", "Pending") == [False, False]
    assert requeuing_after(world, "Queued", "Pending", "Running", "Pending") == [False, True, False, False]


def test_a_server_of_another_job_is_ignored() -> None:
    world = World()
    world.settle()
    world.serve("Complete", 3, uid="another")
    assert not [action for action in world.plan().actions if isinstance(action, InstructServer)]
    world.settle()
    assert not world.has("Complete")


def test_the_reason_of_progressing_is_the_jobs_stage() -> None:
    world = World()
    world.settle()
    assert world.said("Progressing") == ("True", "Starting")
    world.serve("Gathering")
    world.settle()
    assert world.said("Progressing") == ("True", "WaitingForSilos")
    world.serve("Training", 1)
    world.settle()
    assert world.said("Progressing") == ("True", "Training")
    assert world.said("ServerReady") == ("True", "Reachable")
    assert world.said("SilosReady") == ("True", "AllReady")
    assert world.status["round"] == {"number": 1, "total": 3, "attempt": 1, "progress": "1/3"}
    assert world.status["silos"].items() >= {"ready": 4, "total": 4, "summary": "4/4"}.items()


def test_the_status_is_kept_while_the_server_does_not_answer() -> None:
    world = started()
    world.serve("Training", 2)
    world.settle()
    before = world.status
    world.server = None
    world.silent_since = world.now
    world.settle()
    assert world.status == before, "one missed answer changes nothing"
    world.now += world.plan().again
    world.settle()
    assert world.said("ServerReady") == ("False", "ServerNotAnswering")
    assert {name: world.status[name] for name in ("round", "history", "model")} == {
        name: before[name] for name in ("round", "history", "model")
    }


@pytest.mark.parametrize(("refused", "reason"), [(True, "Starting"), (False, "ServerNotAnswering")])
def test_a_server_that_has_never_answered_is_starting_while_its_port_is_closed(refused: bool, reason: str) -> None:
    """Its pod is ready as soon as the container runs, and a large initial model takes minutes."""
    world = World()
    world.settle()
    world.serve()
    assert world.pod is not None
    world.pod["status"]["conditions"] = [{"type": "Ready", "status": "True", "lastTransitionTime": timestamp(NOW)}]
    world.server, world.refused, world.now = None, refused, NOW + 300
    world.settle()
    assert world.said("ServerReady") == ("False", reason)


def test_a_running_server_is_told_changed_settings() -> None:
    world = started()
    world.change(rounds={**world.obj["spec"]["rounds"], "total": 9}, activeDeadlineSeconds=99)
    tells = [action.instructions for action in world.plan().actions if isinstance(action, InstructServer)]
    assert [(told.total, told.deadline) for told in tells] == [(9, 99)]


def test_changed_annotations_reach_the_service_and_restart_nothing() -> None:
    world = started(server={"expose": {"annotations": {"example.org/a": "1"}}})
    world.change(server={"expose": {"annotations": {"example.org/b": "2"}}})
    (service,) = [action.obj for action in world.plan().actions if isinstance(action, Apply)]
    assert service["kind"] == "Service"
    assert set(service["metadata"]["annotations"]) == {"example.org/b", names.DIGEST, "umbel.dev/common-labels"}


def test_an_event_is_recorded_once() -> None:
    world = started()
    count = len(world.events)
    assert "ServerReady" in {event.reason for event in world.events}
    world.now += 60
    world.settle()
    assert len(world.events) == count


def test_a_status_is_written_as_a_whole() -> None:
    world = World(approvalWaitSeconds=0)
    plan = world.plan()
    (status,) = [action.status for action in plan.actions if isinstance(action, SetStatus)]
    assert status["startTime"] == timestamp(NOW)
    assert status["observedGeneration"] == 1
    assert plan.again == STALL_SECONDS < RESYNC_SECONDS


def test_after_five_minutes_the_pod_of_a_silent_node_is_deleted() -> None:
    world = started()
    world.pod_node_lost = NOW
    world.now = NOW + 299
    assert not [action for action in world.plan().actions if isinstance(action, Delete)]
    world.now = NOW + 300
    plan = world.plan()
    assert Delete("Pod", "default", "digits-server-0", "pod", force=True) in plan.actions
    assert ("Warning", "NodeLost") in [(a.type, a.reason) for a in plan.actions if isinstance(a, RecordEvent)]


@pytest.mark.parametrize(("grace", "forced"), [(30, True), (0, False)])
def test_a_pod_that_a_finalizer_keeps_is_deleted_by_force_once(grace: int, forced: bool) -> None:
    """A kubelet that does not answer never ends a pod that was deleted gracefully."""
    world = started()
    world.pod_node_lost, world.now = NOW, NOW + 300
    assert world.pod is not None
    world.pod["metadata"] |= {"deletionTimestamp": timestamp(NOW), "deletionGracePeriodSeconds": grace}
    assert any(isinstance(action, Delete) for action in world.plan().actions) == forced


@pytest.mark.parametrize("code", [0, 1])
def test_an_exit_code_is_not_an_outcome(code: int) -> None:
    """Only /status has the outcome with its reason. The pod is started again to report it."""
    world = started()
    world.ends(code)
    world.settle()
    assert not world.has("Complete")
    assert not world.has("Failed")
    assert world.replicas == 1


def test_a_job_fails_after_its_server_has_refused_its_settings_three_times() -> None:
    world = started()
    for restarts in (0, 1):
        world.ends(2, "noise\numbel: spec.model.initial: no such file\n", restarts=restarts)
        world.settle()
        assert not world.has("Failed")
    world.ends(2, "noise\numbel: spec.model.initial: no such file\n", restarts=2)
    world.settle()
    assert world.said("Failed") == ("True", "ServerMisconfigured")
    assert world.condition("Failed")["message"] == "spec.model.initial: no such file"
    assert world.replicas == 0
    assert set(world.desired().values()) == {"Finished"}


@pytest.mark.parametrize("silos", [3, 4])
def test_a_quorum_of_all_silos_is_no_warning(silos: int) -> None:
    world = started(
        app={"client": "digits.client:app", "image": "registry.example.org/digits@sha256:" + "a" * 64},
        silos=[{"name": name, "dataset": "digits"} for name in SILOS[:silos]],
        rounds={"total": 3, "quorum": silos},
    )
    assert [event.reason for event in world.events if event.type == "Warning"] == []


def test_an_edit_of_the_servers_resources_changes_nothing_that_silos_see() -> None:
    world = started(privacy={"secureAggregation": "Quorum"}, rounds={"total": 3})
    world.change(server={"resources": {"limits": {"memory": "9Gi"}}})
    written = {action.obj["kind"] for action in world.plan().actions if isinstance(action, Apply)}
    assert written == {"ConfigMap", "StatefulSet"}
