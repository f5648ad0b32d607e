"""An agent's passes over a FederatedClient whose client is a Slurm job."""

import contextlib
import shlex
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.operator.agent.bench import FINAL, Crash, Queue
from unit.operator.agent.silo import client
from unit.operator.agent.slurm_request import FOLDER, request

from umbel_operator.agent.backends.slurm.jobs import job_name


@pytest.fixture
def queue(tmp_path: Path) -> Queue:
    queue = Queue(tmp_path)
    queue.begin()
    return queue


def last_line(script: str) -> list[str]:
    return shlex.split(script.splitlines()[-1])


def test_the_script_checks_its_token_and_becomes_srun() -> None:
    script = request(environment={"A": "it's"}).script("t-1")
    assert script.startswith("#!/bin/sh\n")
    assert "export A='it'\"'\"'s'" in script
    assert "SECRET" not in script
    assert '[ "$(cat /shared/umbel/clients/digits-1/token)" = t-1 ] || exit 75' in script
    words = last_line(script)
    assert words[:5] == ["exec", "srun", "--export=ALL", "--ntasks=1", "--cpus-per-task=1"]
    assert words[9:14] == ["/srv/venv/bin/python", "-P", "-m", "umbel", "client"]
    assert "--data=/shared/it's data" in words
    assert "--stop-seconds=120" in words
    assert words[-3:] == ["--while", f"{FOLDER}/token", "t-1"]


def test_the_jobs_resources_are_requested() -> None:
    limits = {"cpu": "3500m", "memory": "1500M", "nvidia.com/gpu": "2", "umbel.dev/nodes": "2", "umbel.dev/tasks": 4}
    found = request({"limits": limits}, qos="long", options={"constraint": "a100"}).options("n", "c")
    assert (found.cpus_per_task, found.memory_mib, found.gpus_per_task) == (3, 1431, 2)
    assert (found.nodes, found.tasks) == (2, 4)
    assert found.site == {"partition": "fl", "qos": "long", "constraint": "a100"}
    assert "--partition=fl" in found.arguments()


def test_a_tiny_amount_of_memory_is_not_rounded_to_zero() -> None:
    """`sbatch --mem=0` requests the whole memory of a node."""
    assert request({"limits": {"memory": "1"}}).options("n", "c").memory_mib == 1


def test_without_resources_the_client_is_one_task_with_the_sites_defaults() -> None:
    found = request().options("n", "c")
    assert (found.tasks, found.nodes, found.gpus_per_task, found.memory_mib) == (1, None, 0, 2048)


def test_a_container_sees_only_its_folder_and_its_data() -> None:
    images = {client().image: "/shared/images/ct.sif"}
    made = request(python=None, container={"program": "/opt/apptainer", "images": images, "options": ["--nv"]})
    words = last_line(made.script("t-1"))
    begin = words.index("/opt/apptainer")
    assert words[begin : begin + 4] == ["/opt/apptainer", "exec", "--containall", "--no-home"]
    assert f"--bind={FOLDER}:{FOLDER}:ro" in words
    assert "--bind=/shared/it's data:/data:ro" in words
    assert "--data=/data" in words
    image = words.index("/shared/images/ct.sif")
    assert words[image - 1] == "--nv"
    assert words[image + 1 : image + 5] == ["python3", "-I", "-S", "-c"], "the probe comes first"
    assert words[image + 10 : image + 12] == ["umbel", "client"]
    other = request(python=None, container={})
    assert f"docker://{client().image}" in last_line(other.script("t-1"))


def test_a_single_file_keeps_its_name_in_a_container() -> None:
    words = last_line(request(data="/shared/ward.csv.gz", python=None, container={}).script("t-1"))
    assert "--data=/run/umbel/data/ward.csv.gz" in words
    assert "--bind=/shared/ward.csv.gz:/run/umbel/data/ward.csv.gz:ro" in words
    assert "--bind=/shared/ward.csv.gz:/data:ro" in words


def test_the_code_in_a_container_cannot_write_what_the_agent_relies_on() -> None:
    """The outlet takes its routes from the record of the last start, and `policy.maxSeconds` counts from the first."""
    words = last_line(request(python=None, container={}, appPath=["/shared/code"]).script("t-1"))
    binds = [word.removeprefix("--bind=").split(":") for word in words if word.startswith("--bind=")]
    assert [bind[0] for bind in binds if bind[2:] != ["ro"]] == [f"{FOLDER}/state"]
    assert binds.index([str(FOLDER)] * 2 + ["ro"]) < binds.index([f"{FOLDER}/state"] * 2), "the later one counts"
    written = dict(word.split("=", 1) for word in words if word.startswith(("--state=", "--report=")))
    assert {Path(path).relative_to(f"{FOLDER}/state") for path in written.values()} == {
        Path(),
        Path("umbel-report.json"),
    }


@pytest.mark.parametrize("prefix", ["APPTAINERENV_", "SINGULARITYENV_"])
def test_a_container_gets_the_sites_variables_and_those_of_its_rank(tmp_path: Path, prefix: str) -> None:
    """A real shell runs the script's line, with a program that prints its environment."""
    program = tmp_path / "apptainer"
    program.write_text('#!/bin/sh\nprintf "%s\\0" "$@"; echo; env -0\n')
    program.chmod(0o755)
    made = request(python=None, container={"program": str(program)}, environment={"A": 'it\'s $HOME, "b" \\c'})
    script = made.script("t-1")
    words = last_line(script)
    exports = "\n".join(line for line in script.splitlines() if line.startswith("export "))
    own = {"PATH": "/bin:/usr/bin", "SLURM_PROCID": "1", "SLURM_JOB_NAME": "x", "CUDA_VISIBLE_DEVICES": '0,1 "$(id)"'}
    line = f"{exports}\nexec {shlex.join(words[words.index('/bin/sh') :])}"
    done = subprocess.run(["sh", "-c", line], env=own, capture_output=True, text=True, check=True)
    said, _, after = done.stdout.partition("\0\n")
    assert said.split("\0") == words[words.index(str(program)) + 1 :]
    found = dict(pair.split("=", 1) for pair in after.rstrip("\0").split("\0"))
    inside = {name.removeprefix(prefix): value for name, value in found.items() if prefix in name}
    assert inside["A"] == 'it\'s $HOME, "b" \\c'
    assert inside["SLURM_PROCID"] == "1"
    assert inside["CUDA_VISIBLE_DEVICES"] == '0,1 "$(id)"'
    assert inside["OMP_NUM_THREADS"] == "1"
    assert not inside.keys() & {"PATH", "HOME", "SLURM_LOCALID", "SLURM_JOB_NAME"}


@pytest.mark.parametrize(
    ("digest", "slurm"),
    [
        ("9838a77faeef0e45", {}),
        ("a9a22b5d520279d2", {"python": None, "container": {"program": "/opt/apptainer"}, "environment": {"A": "b"}}),
    ],
)
def test_an_upgrade_of_the_agent_restarts_no_client(digest: str, slurm: dict[str, Any]) -> None:
    """The digests are those of release 4c7f213. A client with another digest would be restarted."""
    assert request({"limits": {"cpu": "2", "memory": "1Gi"}}, **slurm).digest() == digest


@pytest.mark.parametrize(("left", "term"), [(None, 180), (90_000, 180), (200, 100), (1, 30)])
def test_a_client_with_little_time_left_is_not_stopped_at_its_start(left: float | None, term: int) -> None:
    assert request().options("n", "c", left).term_seconds == term


def test_a_stopped_client_has_time_to_send_its_work(queue: Queue) -> None:
    queue.stubborn = True
    (job,) = queue.active
    queue.become(job.id, "RUNNING", started=queue.now)
    queue.change(desiredState="Suspended")
    queue.one_pass()
    assert queue.told == [(job.id, "TERM")], "the client alone, not its job"
    assert wanted(queue) == [job.name], "without its token it would drop its work"
    queue.now += 170
    queue.one_pass()
    assert {signal for _, signal in queue.told} == {"TERM"}
    queue.now += 11
    queue.one_pass()
    assert queue.told[-1] == (job.id, "")
    assert wanted(queue) == []


def test_a_queued_job_is_cancelled_at_once(queue: Queue) -> None:
    queue.change(desiredState="Suspended")
    queue.settle()
    assert [signal for _, signal in queue.told] == [""]


def test_a_job_in_another_cluster_is_not_submitted_again(queue: Queue) -> None:
    (job,) = queue.active
    queue.become(job.id, "REVOKED")
    queue.now += 3600
    queue.settle()
    assert len(queue.jobs) == 1
    assert queue.said("Ready") == ("False", "AtSibling")
    queue.jobs.append(replace(job, state="RUNNING", started=queue.now))
    queue.settle()
    assert queue.said("Ready") == ("True", "Running"), "the cluster that runs it says so"


def test_a_queued_client_is_not_ready(queue: Queue) -> None:
    (job,) = queue.active
    assert job.comment == f"umbel mark {queue.only.folder.name}"
    assert queue.only.start is not None
    assert queue.only.start.job == job.id
    assert queue.said("Ready") == ("False", "Queued")
    queue.become(job.id, "RUNNING")
    queue.settle()
    assert queue.said("Ready") == ("True", "Running")
    assert len(queue.jobs) == 1


def test_a_long_wait_in_the_queue_is_reported(queue: Queue) -> None:
    queue.now += 86_401
    queue.one_pass()
    assert queue.said("Ready") == ("False", "PendingTimeout")
    assert "24 hours" in queue.words()
    assert len(queue.active) == 1, "its place in the queue is not given up"


@pytest.mark.parametrize(
    ("state", "fields"),
    [
        ("PREEMPTED", {}),
        ("NODE_FAIL", {}),
        ("TIMEOUT", {}),
        ("FAILED", {"exit_code": 75, "preempted": True}),
        ("FAILED", {"exit_code": 75, "limit": 180.0}),
    ],
)
def test_a_client_that_the_site_ends_is_submitted_again_at_once(
    queue: Queue, state: str, fields: dict[str, Any]
) -> None:
    for _ in range(5):
        (job,) = queue.active
        queue.become(job.id, "RUNNING", started=queue.now)
        queue.one_pass()
        queue.become(job.id, state, **fields)
        queue.one_pass()
        assert len(queue.active) == 1
        queue.one_pass()
    assert len({job.name for job in queue.jobs}) == 6


@pytest.mark.parametrize(("code", "reason"), [(1, "Failed"), (75, "StoppedEarly")])
def test_a_client_that_ends_early_is_submitted_again_after_growing_pauses(queue: Queue, code: int, reason: str) -> None:
    """Ranks that have not found each other end with exit code 75, as if they were told to."""
    waited = []
    for _ in range(4):
        (job,) = queue.active
        queue.become(job.id, "FAILED", exit_code=code, started=queue.now, limit=86_400.0)
        ended = queue.now
        queue.one_pass()
        assert queue.said("Ready") == ("False", reason)
        while not queue.active:
            queue.now += queue.again or 0.0
            queue.one_pass()
        waited.append(round(queue.now - ended))
        queue.one_pass()
    assert waited == [1, 2, 4, 8]


def test_a_job_that_can_never_start_is_cancelled_and_reported(queue: Queue) -> None:
    (job,) = queue.active
    queue.jobs = [job.__class__(job.id, "PENDING", job.name, job.comment, "PartitionConfig", submitted=queue.now)]
    queue.one_pass()
    assert not queue.active
    queue.one_pass()
    assert queue.said("Ready") == ("False", "ImpossibleRequest")
    queue.now += 299
    queue.one_pass()
    assert not queue.active
    queue.now += 2
    queue.one_pass()
    assert len(queue.active) == 1


def test_a_refused_job_is_submitted_again_later(queue: Queue) -> None:
    (job,) = queue.active
    queue.refuses = True
    queue.become(job.id, "TIMEOUT")
    queue.one_pass()
    queue.one_pass()
    assert queue.said("Ready") == ("False", "SubmissionRefused")
    queue.refuses = False
    queue.now += 301
    queue.settle()
    assert len(queue.active) == 1


def test_a_forgotten_job_is_submitted_again(queue: Queue) -> None:
    queue.jobs = []
    queue.one_pass()
    assert queue.said("Ready") == ("False", "JobForgotten")
    queue.now += 62
    queue.one_pass()
    assert len(queue.active) == 1


def test_the_accounting_tells_how_a_job_ended(queue: Queue) -> None:
    (job,), queue.jobs = queue.jobs, []
    queue.history = {job.id: replace(job, state="PREEMPTED", started=queue.now, ended=queue.now)}
    queue.one_pass()
    assert len(queue.active) == 1
    assert queue.only.start is not None
    assert (queue.only.start.number, queue.only.start.failures) == (2, 0)


@pytest.mark.parametrize("wrong", [{"state": "RUNNING"}, {"state": "COMPLETED", "name": "of-last-year"}])
def test_wrong_entries_of_the_accounting_are_ignored(queue: Queue, wrong: dict[str, str]) -> None:
    """After a crash of the controller, the accounting may show an old job as running, or another job with the same
    number."""
    (job,), queue.jobs = queue.jobs, []
    queue.history = {job.id: replace(job, **wrong)}
    queue.one_pass()
    assert queue.said("Ready") == ("False", "JobForgotten")


def test_a_lost_answer_causes_no_second_job(tmp_path: Path) -> None:
    queue = Queue(tmp_path)
    queue.loses = [True]
    queue.begin()
    (job,) = queue.jobs
    assert queue.only.start is not None
    assert queue.only.start.job == job.id


def test_a_job_that_appears_late_ends_at_once_and_is_cancelled(tmp_path: Path) -> None:
    queue = Queue(tmp_path)
    queue.loses = ["late"]
    queue.one_pass()
    queue.one_pass()
    queue.sign()
    queue.one_pass()
    queue.one_pass()
    assert queue.said("Ready") == ("False", "Submitting")
    queue.now += 61
    queue.one_pass()
    assert len(queue.active) == 1
    (late,) = queue.late
    queue.jobs.append(late)  # it waits in the queue now
    queue.late = []
    queue.settle()
    assert [job.state for job in queue.jobs if job.id == late.id] == ["CANCELLED"]
    assert len(queue.active) == 1


def test_the_final_model_is_read_from_the_clients_report(queue: Queue) -> None:
    (job,) = queue.active
    queue.report(FINAL)
    queue.become(job.id, "COMPLETED", exit_code=0)
    queue.settle()
    assert queue.said("Finished") == ("True", "ModelKept")
    assert queue.said("Ready") == ("False", "Finished")
    assert not queue.active


def test_the_job_and_the_key_of_a_deleted_client_are_removed(queue: Queue) -> None:
    queue.gone = True
    queue.settle()
    assert not queue.active
    assert queue.only.owner.retained
    assert not queue.only.secrets


EVENTS = st.lists(
    st.one_of(
        st.integers(0, 5).map(lambda steps: ("killed after", steps)),
        st.sampled_from([True, "late"]).map(lambda how: ("loses", how)),
        st.sampled_from(
            ["pass", "minutes", "arrive", "start", "PREEMPTED", "NODE_FAIL", "FAILED", "forget", "suspend", "resume"]
        ).map(lambda what: (what, 0)),
    ),
    max_size=16,
)


def wanted(queue: Queue) -> list[str]:
    """Returns the names of jobs whose clients would go on. The others end when they read the token."""
    starts = [kept.start for kept in queue.folders.values() if kept.start is not None]
    names = [job_name("hospital-a", start.token) for start in starts if start.cancelled is None]
    return [job.name for job in queue.active if job.name in names]


@given(EVENTS)
def test_never_two_jobs_train_wherever_an_agent_dies(
    tmp_path_factory: pytest.TempPathFactory, events: list[tuple[str, Any]]
) -> None:
    queue = Queue(tmp_path_factory.mktemp("ca"))
    queue.begin()
    for what, how in events:
        match what:
            case "killed after":
                with contextlib.suppress(Crash):
                    queue.one_pass(how)
            case "loses":
                queue.loses.append(how)
            case "pass":
                queue.one_pass()
            case "minutes":
                queue.now += 90
            case "arrive":
                queue.arrive()
            case "start" if queue.active:
                queue.become(queue.active[0].id, "RUNNING", started=queue.now)
            case "PREEMPTED" | "NODE_FAIL" | "FAILED" if queue.active:
                queue.become(queue.active[0].id, what)
            case "forget":
                queue.jobs = queue.active
            case "suspend" | "resume":
                queue.change(desiredState="Suspended" if what == "suspend" else "Running")
        assert len(wanted(queue)) <= 1
        assert len({job.name for job in queue.jobs}) == len(queue.jobs), "no start is submitted twice"
    queue.loses = []
    queue.arrive()
    queue.change(desiredState="Running")
    queue.now += 600
    queue.settle()
    assert len(queue.active) == 1
    assert wanted(queue) == [queue.active[0].name]
