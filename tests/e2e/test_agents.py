"""The journeys through agents without a cluster. The API server, the operator, the agents, podman and Slurm are
real."""

import contextlib
import functools
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import engines
import pytest
from agent.silos_with_agents import slurm_site
from commands import umbel
from umbel_cluster import images
from umbel_slurm import site as slurm
from umbel_slurm.processes import PATH

from . import datasets, evaluation, handover, private
from .backend import CODE
from .hub_with_agents import CENTER, SERVER_ROOM, HubWithAgents, hub_without_silos
from .pausing import run_job_with_pauses
from .run_job import run_job
from .table import IMAGE, PRIVATE_SCRIPT, SCRIPTS, SILOS, TRAINER_PACKAGES, Journey, Object, through

pytestmark = [pytest.mark.api, pytest.mark.process]


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HubWithAgents]:
    with hub_without_silos(tmp_path_factory) as hub, contextlib.ExitStack() as stack:
        for silo in SILOS:
            stack.enter_context(hub.agent(silo, {"process": {"python": sys.executable, "appPath": [str(CODE)]}}))
        hub.await_silos()
        yield hub


@pytest.fixture(scope="module")
def center(federation: HubWithAgents) -> Iterator[str]:
    backend = slurm_site(appPath=[str(CODE)], pollSeconds=1, termSeconds=15)  # so that a stop ends before a gate opens
    with slurm.running("journeys") as site, federation.agent(CENTER, backend, **{**site.environment, "PATH": PATH}):
        federation.await_silos()
        yield CENTER


@pytest.fixture(scope="module")
def server_room(federation: HubWithAgents, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A silo that runs each job's image with rootless podman. The others, and the server, run the same files bare."""
    with (
        engines.registry(tmp_path_factory.mktemp("registry")) as registry,
        engines.rootless_podman(tmp_path_factory.mktemp("podman")) as (podman, user),
        federation.agent(SERVER_ROOM, {"process": {"container": {"program": podman}}}, user=user),
    ):

        @functools.cache
        def pulled_image(kind: str) -> str:
            """A pull would count against a journey's short deadline."""
            if kind == "analysis":
                image = registry.push(images.analysis(), kind)
            else:
                packages = {"trainer": TRAINER_PACKAGES, "private": private.PACKAGES}.get(kind, ())
                image = registry.push_code(CODE, f"journeys-{kind}", *packages)
            subprocess.run([*user.prefix, podman, "pull", "--quiet", image], capture_output=True, check=True)
            return image

        def image_for(app: Object) -> str:
            kinds = {SCRIPTS["trainer"]: "trainer", PRIVATE_SCRIPT: "private"}
            return pulled_image(kinds.get(app.get("script", ""), "numpy" if app else "analysis"))

        federation.image_for = image_for
        federation.await_silos()
        yield SERVER_ROOM


@pytest.fixture
def hub(federation: HubWithAgents) -> Iterator[HubWithAgents]:
    federation.silos = SILOS
    yield federation
    federation.delete_jobs()


@pytest.mark.frameworks
@pytest.mark.timeout(3000)
def test_a_fine_tuning_hands_over_its_model_and_its_predictions(hub: HubWithAgents, tmp_path: Path) -> None:
    manifest = handover.make_manifest(str(handover.download_base(tmp_path / "base")))
    job = shutil.copytree(CODE, tmp_path / "job")
    (job / "job.yaml").write_text(json.dumps(manifest))
    handover.train_with_restart(hub, manifest, hub.kill_client)
    # `umbel model get` would need a pod, so this is a silo's copy.
    record = hub.until(lambda: next((hub.folder / "east").rglob("handover*/**/model.record.json"), None), "the record")
    umbel("export", job, "--model", record.with_name("model.safetensors"), "-o", tmp_path / "served")
    handover.check_handover(tmp_path / "served", record, functools.partial(hub.ask_agent, handover.RESTARTED))


@through("processes")
def test_with_processes(journey: Journey, hub: HubWithAgents, tmp_path: Path) -> None:
    run_job(journey, hub, tmp_path)


@pytest.mark.timeout(1800)  # it waits for its image
@through("containers")
def test_with_containers(journey: Journey, server_room: str, hub: HubWithAgents, tmp_path: Path) -> None:
    hub.silos = (*SILOS[:-1], server_room)
    run_job(journey, hub, tmp_path)


@pytest.mark.timeout(1800)  # it waits for its image
@pytest.mark.parametrize(
    ("code", "backend"),
    [
        ("client", ""),
        pytest.param("trainer", "", marks=pytest.mark.frameworks),
        ("script", "server_room"),
        pytest.param("script", "center", marks=pytest.mark.slurm),
    ],
)
def test_a_fast_silo_pauses(
    code: str, backend: str, request: pytest.FixtureRequest, hub: HubWithAgents, tmp_path: Path
) -> None:
    hub.silos = (*SILOS[:-1], request.getfixturevalue(backend)) if backend else SILOS
    run_job_with_pauses(code, hub, tmp_path)


@pytest.mark.slurm
def test_all_ranks_of_a_fast_silo_pause(center: str, hub: HubWithAgents, tmp_path: Path) -> None:
    hub.silos = (*SILOS[:-1], center)
    run_job_with_pauses("client", hub, tmp_path, resources={"limits": {"umbel.dev/tasks": 2, "memory": "512Mi"}})


def test_the_server_is_killed_during_a_pause(hub: HubWithAgents, tmp_path: Path) -> None:
    run_job_with_pauses("script", hub, tmp_path, disturb=hub.kill_server)


@pytest.mark.parametrize("kind", ["script", "analysis"])
def test_a_healthy_server_is_stopped_without_a_restart(kind: str, hub: HubWithAgents) -> None:
    datasets.write(hub.data, hub.silos)
    manifest = Journey(kind, "processes", "plain", "none").uninterrupted(hub.silos)
    manifest["metadata"]["name"] = f"healthy-{kind}"
    hub.prepare(manifest)
    hub.start(manifest)
    assert hub.follow_server().restarts == 0
    assert hub.ending().outcome == "Complete"
    assert [line for line in hub.warning_events().splitlines()[1:] if "SettingsAtRisk" not in line] == []
    if kind == "script":
        for silo in hub.silos:
            assert list((hub.folder / silo).rglob(f"{hub.name}*/**/model.safetensors")), f"{silo} has the final model"


def test_a_silo_with_an_old_copy_of_the_code_is_named(hub: HubWithAgents, tmp_path: Path) -> None:
    copy = shutil.copytree(CODE, tmp_path / "copy")
    (copy / "problem.py").write_text((CODE / "problem.py").read_text().replace("0.5 * velocity", "0.4 * velocity"))
    hub.silos = (*SILOS[:-1], "with-old-code")
    with hub.agent("with-old-code", {"process": {"python": sys.executable, "appPath": [str(copy)]}}):
        hub.await_silos()
        datasets.write(hub.data, hub.silos)
        manifest = Journey("script", "processes", "plain", "none").uninterrupted(hub.silos)
        hub.prepare(manifest)
        hub.start(manifest)
        ending = hub.ending()
        log = hub.ask_agent("with-old-code", "logs", hub.name)
    hub.remove_silo("with-old-code")
    assert ending.outcome == "Complete"
    (warning,) = ending.warnings
    assert warning.startswith("the code in with-old-code differs from the job's image")
    assert "problem.py" not in json.dumps(hub.job())
    assert f"this silo's code differs from the job's image: {copy}/problem.py differs;" in log


@pytest.mark.timeout(1800)  # it waits for its image
@pytest.mark.parametrize("backend", [pytest.param("center", marks=pytest.mark.slurm), "server_room"])
def test_a_silo_tries_an_analysis(backend: str, request: pytest.FixtureRequest, hub: HubWithAgents) -> None:
    silo = request.getfixturevalue(backend)
    manifest = Journey("analysis", "processes", "plain", "none").uninterrupted((*SILOS[:-1], silo))
    image = hub.image_for(manifest["spec"]["app"]) if silo == SERVER_ROOM else IMAGE
    datasets.write(hub.data, [silo])
    own_folder = hub.folder / silo  # the agent's user may write only there
    (own_folder / "job.yaml").write_text(json.dumps(manifest))
    options = ["--yes", f"--image={image}", f"--out={own_folder}/alone.html"]
    hub.ask_agent(silo, "try", str(own_folder / "job.yaml"), *options)
    assert "About 50 rows" in (own_folder / "alone.html").read_text()
    assert not list((hub.folder / silo / "state/trials").iterdir())


@pytest.mark.timeout(1800)  # it waits for its image
@pytest.mark.parametrize(
    ("code", "backend"),
    [("client", ""), ("script", "server_room"), pytest.param("script", "center", marks=pytest.mark.slurm)],
)
def test_an_evaluation_job(code: str, backend: str, request: pytest.FixtureRequest, hub: HubWithAgents) -> None:
    hub.silos = (*SILOS[:-1], request.getfixturevalue(backend)) if backend else SILOS
    datasets.write(hub.data, hub.silos)
    manifest = evaluation.make_manifest(code, hub.silos)
    hub.prepare(manifest)
    (hub.folder / "job.yaml").write_text(json.dumps(manifest))
    assert "evaluation   auc 0." in hub.ask_agent(SILOS[0], "try", str(hub.folder / "job.yaml"), "--yes")
    hub.apply(manifest)
    assert hub.ending()[:3] == ("Complete", "AllRoundsCommitted", []), hub.story()
    status = hub.job()["status"]
    evaluation.check_estimates(hub.folder / "servers" / status["model"]["volume"] / "job/history.jsonl")
    assert "left" not in json.dumps(status)
    screen = hub.as_author("status", hub.name)
    assert "Complete: the evaluation is done" in screen
    assert "auc 0." in screen


@pytest.mark.frameworks
@pytest.mark.timeout(1800)  # it waits for its image
@pytest.mark.parametrize("backend", ["", "server_room", pytest.param("center", marks=pytest.mark.slurm)])
def test_a_trainer_with_differential_privacy(backend: str, request: pytest.FixtureRequest, hub: HubWithAgents) -> None:
    hub.silos = (*SILOS[:-1], request.getfixturevalue(backend)) if backend else SILOS
    private.run_job(hub)


@pytest.mark.slurm
def test_a_trial_on_slurm(center: str, hub: HubWithAgents, tmp_path: Path) -> None:
    manifest = Journey("script", "slurm", "plain", "none").uninterrupted((*SILOS[:-1], center))
    datasets.write(hub.data, [center])
    (tmp_path / "job.yaml").write_text(json.dumps(manifest))
    output = hub.ask_agent(center, "try", str(tmp_path / "job.yaml"), "--train", "--yes")
    assert [line.partition("   ")[0] for line in output.splitlines()][:4] == [
        "24 examples",
        "round 1",
        "round 2",
        "round 3",
    ]
    assert not list((hub.folder / center / "state/trials").iterdir())


@pytest.mark.slurm
@through("slurm")
def test_with_slurm(journey: Journey, center: str, hub: HubWithAgents, tmp_path: Path) -> None:
    hub.silos = (*SILOS[:-1], center)
    run_job(journey, hub, tmp_path)
