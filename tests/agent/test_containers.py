"""Silos that run the job's image on their own machine, with real engines."""

import json
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import engines
import pytest
import yaml
from agent.silos_with_agents import UMBEL, Agent, Federation, federation, process_site, until
from agent.through_entrance import SILOS as WALLED_SILOS
from agent.through_entrance import (
    Route,
    ask,
)
from cluster.two_clusters import unasked
from commands import umbel
from safetensors.numpy import load_file
from umbel_cluster.api import Api
from unit.operator.agent.silo import client, site_file

from umbel.cli.main import run
from umbel_operator.agent.backends.container import runner
from umbel_operator.agent.backends.container.describe import describe_container
from umbel_operator.agent.backends.container.spec import NOT_PULLED, NOT_STARTED, SPEC, ContainerSpec

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.timeout(1200)]  # the first test waits for the image

CODE = Path(__file__).with_name("contained")
SILOS = ["box", "desk-2", "desk-3"]
ENDLESS = {"app": {"client": "halving:app", "config": {"pause": 0.5}}, "rounds": {"total": 100_000}}
PRINT_INTERFACES = "import socket; print('interfaces:', [name for _, name in socket.if_nameindex()])"
every_engine = pytest.mark.parametrize("program", ["podman", "docker", "apptainer"], indirect=True)
with_a_label = pytest.mark.parametrize("program", ["podman", "docker"], indirect=True)
with_podman = pytest.mark.parametrize("program", ["podman"], indirect=True)


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[engines.Registry]:
    with engines.registry(tmp_path_factory.mktemp("registry")) as started:
        yield started


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of `umbel new`, whose script also prints its network interfaces."""
    folder = tmp_path_factory.mktemp("new") / "study"
    umbel("new", folder)
    script = folder / "train.py"
    script.write_text(script.read_text().replace("import csv\n", f"import csv\n{PRINT_INTERFACES}\n"))
    return folder


@pytest.fixture(scope="module")
def image(registry: engines.Registry, template: Path, tmp_path_factory: pytest.TempPathFactory) -> str:
    """One image for all tests, because Apptainer takes a minute to convert each."""
    code = shutil.copytree(CODE, tmp_path_factory.mktemp("code") / "app")
    for name in ("train.py", "sample.csv"):
        shutil.copy(template / name, code)
    return registry.push_code(code, "contained")


@pytest.fixture(scope="module")
def program(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with engines.engine(request.param, tmp_path_factory.mktemp("e")) as path:
        yield path


def write_dataset(folder: Path, target: int) -> dict[str, Any]:
    folder.mkdir(mode=0o777)
    folder.chmod(0o777)  # so that only the mount keeps the code from writing
    (folder / "rows.csv").write_text(str(target))
    return {"path": str(folder)}


# ---- one container


def container_of(program: str, image: str, folder: Path, *command: str, **container: Any) -> ContainerSpec:
    (folder / "password").write_text("it's $ecret\n")
    dataset = write_dataset(folder / "rows", 4) | {"secretEnv": [{"name": "PASSWORD", "file": f"{folder}/password"}]}
    site = site_file(datasets={"named": dataset}, process={"container": {"program": program, **container}})
    request = client(app={"image": image, "client": "halving:app"}, resources={"limits": {"memory": "512Mi"}})
    (folder / "client").mkdir(mode=0o700)
    return replace(describe_container(request, site, folder / "client", []), command=command)


def run_container(spec: ContainerSpec, folder: Path) -> subprocess.CompletedProcess[str]:
    (folder / "client" / SPEC).write_text(spec.text())
    environment = {**os.environ, "SECRET_OF_THE_AGENT": "x"}
    command = [*engines.as_its_user(spec.program), *runner.command(folder / "client")]
    done = subprocess.run(command, capture_output=True, text=True, env=environment)
    assert {path.name for path in (folder / "client").iterdir()} == {"state", "tmp"}
    return done


def surroundings(program: str, image: str, folder: Path, **container: Any) -> dict[str, Any]:
    (folder / "private").touch()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = ("python3", "/app/surroundings.py", f"127.0.0.1:{listener.getsockname()[1]}", f"{folder}/private")
        done = run_container(container_of(program, image, folder, *command, **container), folder)
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout.splitlines()[-1]))


@every_engine
def test_the_code_is_confined(program: str, image: str, tmp_path: Path) -> None:
    seen = surroundings(program, image, tmp_path)
    variables = seen.pop("variables")
    assert seen.pop("shared MiB") >= 512
    assert seen.pop("uid") != 0
    assert seen == {
        "capabilities": 0,
        "gains no privileges": True,
        "writable": ["/tmp", "/run/umbel/state"],
        "data": "4",
        "sees the machine's file": False,
        "interfaces": ["lo"],
        "reaches the machine": False,
        "localhost": "127.0.0.1",
        "working directory": "/app",
    }
    assert variables["PASSWORD"] == "it's $ecret"
    assert "SECRET_OF_THE_AGENT" not in variables


@every_engine
def test_a_site_can_open_the_network(program: str, image: str, tmp_path: Path) -> None:
    assert surroundings(program, image, tmp_path, options=["--network=host"])["reaches the machine"]


@with_a_label
def test_code_above_its_memory_is_killed(program: str, image: str, tmp_path: Path) -> None:
    greedy = container_of(program, image, tmp_path, "python3", "-c", "b'x' * (800 << 20)")
    assert run_container(greedy, tmp_path).returncode == 128 + signal.SIGKILL


@every_engine
def test_an_image_that_cannot_be_pulled(program: str, registry: engines.Registry, tmp_path: Path) -> None:
    missing = f"{registry.address}/contained@sha256:{'0' * 64}"
    done = run_container(container_of(program, missing, tmp_path, "true"), tmp_path)
    assert done.returncode == NOT_PULLED
    assert done.stderr.splitlines()[-1].startswith(f"umbel: the image {missing} cannot be pulled")


@with_podman
def test_an_option_that_the_engine_refuses(program: str, image: str, tmp_path: Path) -> None:
    done = run_container(container_of(program, image, tmp_path, "true", options=["--no-such"]), tmp_path)
    assert done.returncode == NOT_STARTED
    assert "has not started the container (Error: unknown flag: --no-such); check process.container" in done.stderr


# ---- jobs


def join(job: Federation, program: str, image: str, **asked: Any) -> Agent:
    """Starts one silo with containers, and two with plain processes. Their targets are 4, 8 and 12."""
    if program.endswith("apptainer"):  # its first use of an image converts that, for longer than a test waits
        first_use = job.folder / "first-use"
        first_use.mkdir()
        assert run_container(container_of(program, image, first_use, "true"), first_use).returncode == 0
    for number, silo in enumerate(SILOS, 1):
        site: dict[str, Any] = {
            "datasets": {f"halving-{number}-of-3": write_dataset(job.folder / f"{number}", 4 * number)}
        }
        if silo == "box":
            site |= {"process": {"container": {"program": program}}, "policy": unasked(image)}
        else:
            site["process"] = process_site()["process"] | {"appPath": [str(CODE)]}
        job.add(silo, site, within=engines.as_its_user(program) if silo == "box" else ())
    job.ask("box", app={"image": image, "client": "halving:app"}, **asked)
    for silo in SILOS:
        job.await_condition(silo, "Ready", "Running")
    return job.agents["box"]


@every_engine
def test_two_ranks_train_in_a_container_and_nothing_is_left(api: Api, program: str, image: str, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, example=CODE, rounds={"total": 3, "quorum": 3}) as job:
        agent = join(job, program, image, resources={"limits": {"umbel.dev/tasks": 2}})
        folder = agent.client_folder()
        job.await_condition("box", "Finished", "ModelKept")
        agent.ask("model", "halving", "-o", str(tmp_path / "model"))
        assert load_file(tmp_path / "model")["w"].tolist() == [7, 7]  # from 0, three times halfway to the mean, 8
        assert "halving in round 3, as one of 2" in agent.ask("logs", "halving")

        job.delete("box")
        until(lambda: json.loads((folder / "owner.json").read_text())["retained"], "its removal", agent.log)
        assert not {"tmp", SPEC} & {path.name for path in folder.iterdir()}
        assert program.endswith("apptainer") or not engines.containers_of(program)


@with_podman
def test_from_an_invitation_to_the_comparison(
    api: Api, route: Route, program: str, image: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The way of the manual's page, behind a proxy and under secure aggregation."""
    monkeypatch.setattr("agent.silos_with_agents.IMAGE", image)
    silos = WALLED_SILOS
    with federation(api, tmp_path, silos, example=CODE, privacy={"secureAggregation": "Everyone"}) as job:
        for number, silo in enumerate(silos, 1):
            site = {"datasets": {f"halving-{number}-of-3": write_dataset(tmp_path / f"{number}", 4 * number)}}
            if number == 1:
                site |= {"policy": {"images": [image]}, "process": {"container": {"program": program}}}
            else:
                site |= {"policy": unasked(image), "process": process_site()["process"] | {"appPath": [str(CODE)]}}
            invitation = ["--join", str(route.hub.invite(silo))]
            ask(job, silo)
            (tmp_path / silo).mkdir()
            job.agents[silo] = Agent(silo, tmp_path / silo, {"silo": silo, **site}, invitation, route.proxy.environment)
            job.agents[silo].start()
        agent = job.agents[silos[0]]
        agent.ask("try", str(tmp_path / "job.yaml"), "--train")
        job.await_condition(silos[0], "Accepted", "ApprovalPending")
        until(lambda: "halving" in agent.ask("pending"), "the request", agent.log)
        agent.ask("approve", "halving")
        until(
            lambda: {job.condition(silo, "Finished").get("reason") for silo in silos} == {"ModelKept"},
            "every silo has the model",
            agent.log,
        )
        # The job's model goes 4, 6, 7, toward the mean of 8. Alone it goes 2, 3, 3.5, toward this silo's 4.
        rows = [line.split() for line in agent.ask("metrics", "halving").splitlines()]
        assert [(row[2], row[-1]) for row in rows][-3:] == [("0", "2"), ("2", "1"), ("3", "0.5")]
        assert (rows[0][2], rows[0][-1]) == ("loss", "alone")
        page = " ".join(agent.ask("show", "halving").split())
        assert "Its disk space is not limited, and SELinux does not confine it. It has no network, not even DNS" in page
        assert "dataset good read-only, with every mount below: /data" in page
        assert "This job's own containers" in page


def runner_of(agent: Agent) -> int:
    """Returns the id of the runner's shell, which leads its session."""
    return int((agent.client_folder() / "pid").read_text().splitlines()[1].split()[0])


@with_a_label
def test_a_container_is_found_again_suspended_and_uninstalled(
    api: Api, program: str, image: str, tmp_path: Path
) -> None:
    with federation(api, tmp_path, SILOS, example=CODE, **ENDLESS) as job:
        agent = join(job, program, image)
        (first,) = engines.containers_of(program)

        # It trains on without an agent, and the next agent leaves it running.
        agent.end(signal.SIGKILL)
        before = job.rounds()
        until(lambda: job.rounds() >= before + 2, "rounds without the agent", job.server_log)
        agent.start()
        job.change("box", privacy={"minCohort": 4, "minExamples": 11})
        generation = job.client("box")["metadata"]["generation"]
        until(lambda: job.client("box")["status"]["observedGeneration"] == generation, "the new agent", agent.log)
        assert engines.containers_of(program) == [first]

        # Without its runner, only its label leads to it.
        agent.end(signal.SIGKILL)
        os.killpg(runner_of(agent), signal.SIGKILL)
        assert engines.containers_of(program) == [first]
        agent.start()
        until(lambda: set(engines.containers_of(program)) - {first}, "another container", agent.log)
        assert first not in engines.containers_of(program)
        log = agent.client_folder() / "client.log"
        until(lambda: log.read_text().count(": connected,") >= 2, "it heeds TERM", log.read_text)

        job.change("box", desiredState="Suspended")
        ended = agent.client_folder() / "exit"
        until(ended.exists, "it is stopped", agent.log)
        assert (ended.read_text().strip(), engines.containers_of(program)) == ("75", [])
        job.change("box", desiredState="Running")
        until(lambda: engines.containers_of(program), "it goes on", agent.log)

        agent.end()
        assert agent.ask("uninstall").startswith("1 clients removed\n")
        assert not engines.containers_of(program)
        assert not list((agent.client_folder() / "tls").iterdir())


@every_engine
def test_a_trial_of_the_default_template(program: str, image: str, template: Path, tmp_path: Path) -> None:
    """Even where jobs have a network, a trial has none."""
    manifest = yaml.safe_load((template / "job.yaml").read_text())
    manifest["spec"]["app"]["image"] = image
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(manifest))
    silo = manifest["spec"]["silos"][0]
    site = {
        "silo": silo["name"],
        "policy": {"images": [image], "scripts": ["*"]},
        "datasets": {silo["dataset"]: {"path": str(template / "data" / f"{silo['dataset']}.csv")}},
        "process": {"container": {"program": program, "options": ["--network=host"]}},
    }
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    where = [f"--site={tmp_path}/site.yaml", f"--state-dir={tmp_path}/state"]
    command = [*engines.as_its_user(program), UMBEL, "agent", "try", tmp_path / "job.yaml", *where]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "interfaces: ['lo']" in done.stdout
    assert done.stdout.endswith(f"passed: the job's code runs on {silo['dataset']}\n")
    assert not list(tmp_path.glob("state/confinement/*")), "its table is not that of a job, which has a network"
    assert not list((tmp_path / "state/trials").iterdir())


@with_podman
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_no_container_outlives_its_trial(program: str, image: str, number: signal.Signals, tmp_path: Path) -> None:
    manifest = yaml.safe_load((CODE / "job.yaml").read_text())
    manifest["spec"]["app"] |= {"image": image, "config": {"pause": 3600}}
    manifest["spec"]["silos"] = [{"name": silo, "dataset": "rows"} for silo in SILOS]
    site = {"silo": "box", "policy": {"images": [image]}, "datasets": {"rows": write_dataset(tmp_path / "rows", 4)}}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(manifest))
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site | {"process": {"container": {"program": program}}}))
    command = [UMBEL, "agent", "try", "job.yaml", "--site=site.yaml", "--state-dir=state"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as trial:
        assert trial.stdout is not None
        assert "halving in round 1, as one of 1\n" in trial.stdout
        trial.send_signal(number)
    if number == signal.SIGINT:
        assert (engines.containers_of(program), list((tmp_path / "state/trials").iterdir())) == ([], [])
    until(lambda: not engines.containers_of(program), "the container's end")


@with_podman
def test_check_names_a_dataset_that_the_container_cannot_read(
    program: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "rows").mkdir(mode=0o700)
    site = {"silo": "box", "datasets": {"ward": {"path": f"{tmp_path}/rows"}}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site | {"process": {"container": {"program": program}}}))
    assert run(["agent", "check", f"--site={tmp_path}/site.yaml"]) == 1
    error = capsys.readouterr().out
    assert "process.container.program: confinement was not tested" in error
    assert f"the files of dataset ward: {tmp_path}/rows cannot be read by the container's user, 65532" in error
