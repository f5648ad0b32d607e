"""The journey of a fast silo that pauses in every round and evaluation, because the first silo is held back there."""

import contextlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path

from process.harness import processes

from . import datasets
from .backend import result_in
from .expected import Expected
from .hub_backend import Hub
from .local import Simulation
from .table import ROUNDS, Journey, Object

PAUSE_AFTER_SECONDS = 2
STEPS = [f"{step}-{number}" for number in range(1, ROUNDS + 1) for step in ("round", "validation")]


def run_job_with_pauses(
    code: str, hub: Hub, folder: Path, *, disturb: Callable[[], None] | None = None, resources: Object | None = None
) -> None:
    """Lets the last silo pause, and compares the result with a simulation in which nothing pauses.

    Args:
        disturb: Called during the pause in round 2. By default, the silo's agent is restarted.
        resources: The resources of the last silo's client.
    """
    fast = hub.silos[-1]
    journey = Journey(code, "hub", "plain", "pauses")
    manifest = journey.reference(hub.silos)
    manifest["metadata"]["name"] = re.sub("[^a-z0-9]", "", folder.name)[-30:]
    manifest["spec"]["silos"][-1] |= {"resources": resources} if resources else {}
    datasets.write(hub.data, hub.silos)
    hub.prepare(manifest)
    with processes() as started, _pausing(hub, fast):
        expected = Expected(journey, Simulation(started, folder / "expected", hub.silos))
        try:
            _run_with_pauses(hub, manifest, disturb or (lambda: _restart_agent(hub, fast)))
            ending = hub.ending()
            assert ending == expected.ending()
            assert (ending.outcome, ending.warnings) == ("Complete", [])
            hub.until(lambda: "finalModel" in hub.client_of(fast)["status"], "the fast silo's final model")
        except BaseException:
            print(hub.story())
            raise
        _check_participation(hub, fast)
        _check_totals(hub, slow=hub.silos[0], fast=fast)
        copy = hub.folder / fast / f"{hub.name}.safetensors"  # the agent's user may write only there
        copy.parent.mkdir(exist_ok=True)
        hub.ask_agent(fast, "model", hub.name, "-o", str(copy))
        assert result_in(copy) == ending.result
    if disturb is None:
        assert [line for line in hub.warning_events().splitlines()[1:] if "SettingsAtRisk" not in line] == []


@contextlib.contextmanager
def _pausing(hub: Hub, silo: str) -> Iterator[None]:
    hub.set_policy(silo, "pauseAfterSeconds", PAUSE_AFTER_SECONDS)
    try:
        yield
    finally:
        hub.set_policy(silo, "pauseAfterSeconds", None)


def _run_with_pauses(hub: Hub, manifest: Object, disturb: Callable[[], None]) -> None:
    slow, other, *_, fast = hub.silos
    with contextlib.ExitStack() as stack:
        releases = {step: stack.enter_context(datasets.hold(hub.data / slow, step)) for step in STEPS}
        # The fast silo connects last, so that it does not pause before round 1. There is no quorum while it is queued.
        with datasets.hold(hub.data / fast, "start"):
            with datasets.hold(hub.data / other, "start"):
                hub.apply(manifest)
                hub.until(lambda: hub.true_condition("SilosReady") and hub.true_condition("ServerReady"), "all clients")
            hub.until(lambda: hub.metric("fl_silos", state="connected") == len(hub.silos) - 1, "the other silos")
        pause = ""
        for step in STEPS:
            pause = hub.until(lambda earlier=pause: _find_new_pause(hub, fast, earlier), f"a pause in {step}")
            if step == "round-2":
                disturb()
            releases[step]()


def _find_new_pause(hub: Hub, silo: str, earlier: str) -> str:
    """Returns the pause's ID once the silo runs no client, and the job's status shows it as paused and ready."""
    client = hub.client_of(silo)
    pause = client["status"].get("pause", "")
    if pause in ("", earlier, client["spec"].get("pausing", {}).get("wake")) or hub.runs_client(silo):
        return ""
    is_shown = {"name": silo, "state": "Paused"} in hub.job()["status"]["silos"]["rows"]
    return pause if is_shown and hub.true_condition("SilosReady") else ""


def _restart_agent(hub: Hub, silo: str) -> None:
    hub.stop_agent(silo)
    hub.start_agent(silo)


def _check_participation(hub: Hub, silo: str) -> None:
    committed = [entry for entry in hub.job()["status"]["history"] if entry["outcome"] == "Committed"]
    assert [entry["members"]["full"] for entry in committed] == [len(hub.silos)] * ROUNDS
    _, *evaluations = hub.ask_agent(silo, "metrics", hub.name).splitlines()
    assert [int(line.split()[0]) for line in evaluations] == list(range(1, ROUNDS + 1))


def _check_totals(hub: Hub, *, slow: str, fast: str) -> None:
    """The slow silo was held back in each training and evaluation, for longer than a client waits before it pauses."""
    assert re.search(r"in 1 start, trained [1-9].*, evaluated [1-9]", hub.time_totals(slow))
    totals = hub.time_totals(fast)
    starts = re.search(r"ran .* in (\d+) starts, trained .*, and waited .* in the queue", totals)
    assert starts is not None, totals
    assert int(starts[1]) > len(STEPS)
