"""Takes a journey through its backend, and compares what the user gets with a simulation in which nothing is killed."""

import contextlib
import re
import signal
import time
from pathlib import Path

from process.harness import processes

from . import datasets
from .backend import Backend, Ending
from .expected import Expected
from .hub_backend import Hub
from .local import Simulation
from .table import WITHDRAWALS, Journey, Object

DEADLINE = "fl_round_deadline_timestamp_seconds"
OUTAGE_SECONDS = 17  # longer than a round of a few seconds waits for a silo
OVERRUN_SECONDS = 7  # longer than code may overrun a round of a few seconds


def run_job(journey: Journey, backend: Backend, folder: Path) -> None:
    datasets.write(backend.data, backend.silos)
    if journey.event == "fails":
        datasets.spoil(backend.data / backend.silos[-1], journey.code)
    if journey.keeps_files:
        (backend.data / backend.silos[-1] / "saves").touch()
    *earlier, manifest = journey.manifests(backend.silos)
    for each in (*earlier, manifest):
        backend.prepare(each)
    with processes() as started, contextlib.ExitStack() as stack:
        expected = Expected(journey, Simulation(started, folder / "expected", backend.silos))
        try:
            for first in earlier:
                backend.start(first)
                assert backend.ending().outcome == "Complete"
            if journey.event in WITHDRAWALS:
                assert isinstance(backend, Hub)
                stack.enter_context(backend.approving_by_hand(backend.silos[-1]))
                _start_and_withdraw(journey, backend, manifest)
            elif journey.approves_in_site_file:
                assert isinstance(backend, Hub)
                stack.enter_context(backend.approving_in_site_file(backend.silos[-1]))
                backend.start(manifest)
            else:
                _start_with_event(journey, backend, manifest)
            _compare(journey, backend.ending(), expected.ending(), backend.silos[-1])
            if journey.keeps_files:
                saved = backend.fetch_files(backend.silos[-1])
                assert [(saved / f"round-{number}.txt").read_text() for number in (1, 2, 3)] == ["1", "2", "3"]
            if journey.is_pruned:
                assert isinstance(backend, Hub)
                _delete_and_prune(backend, backend.silos[-1])
        except BaseException:
            print(backend.story(), "--- the simulation", expected.story(), sep="\n")
            raise


def _start_with_event(journey: Journey, backend: Backend, manifest: Object) -> None:
    if journey.event == "deadline" and isinstance(backend, Simulation):
        backend.slow_down_last_silo()
    if journey.event == "none" or journey.lacks_a_silo:
        backend.start(manifest)
        return
    silo = backend.silos[-1]
    with datasets.gate(backend.data / silo / _gate_of(journey)) as is_reached:
        backend.start(manifest)
        backend.until(is_reached, f"{silo} at its gate")
        if journey.event == "client-killed":
            backend.kill_client(silo)
        elif journey.event == "server-killed":
            backend.kill_server()
        elif journey.event == "late":
            backend.until(lambda: backend.metric("fl_silos", state="connected") >= 3, "a quorum without it")
        elif journey.event == "outage":
            _freeze_for_a_while(backend, silo)
        elif journey.event == "slow-validation":
            deadline = backend.metric(DEADLINE)
            backend.until(lambda: backend.metric(DEADLINE) > deadline + 1, "the next round")
            time.sleep(OVERRUN_SECONDS)  # the event itself
        else:
            deadline = backend.metric(DEADLINE)
            backend.until(lambda: backend.metric(DEADLINE) > deadline + 1, "another attempt")


def _start_and_withdraw(journey: Journey, hub: Hub, manifest: Object) -> None:
    silo = hub.silos[-1]
    with datasets.gate(hub.data / silo / _gate_of(journey)) as is_reached:
        hub.start(manifest)
        hub.until(is_reached, f"{silo} at its gate")
        hub.stop_agent(silo)
        assert hub.runs_client(silo), "a client outlives its agent"
        if journey.event == "unrecorded":
            hub.damage_record(silo)
        if journey.event == "uninstalled":
            hub.uninstall_agent(silo)
        else:
            hub.ask_agent(silo, "deny", hub.name)
        assert not hub.runs_client(silo)

    def is_denial_recorded() -> bool:
        listed = hub.ask_agent(silo, "audit", f"--job={hub.name}")
        return any(" answered " in line and " denied by " in line for line in listed.splitlines())

    if journey.event == "unrecorded":
        hub.ask_agent(silo, "audit", "--resume")
    assert is_denial_recorded() == (journey.event == "denied"), "before an agent has run again"
    hub.start_agent(silo)
    if journey.event == "unrecorded":
        hub.until(is_denial_recorded, "the denial in the audit record")
    refusal = "ApprovalPending" if journey.event == "uninstalled" else "Denied"
    hub.until(lambda: hub.decision_of(silo) == refusal, "the new agent's refusal")
    assert not hub.runs_client(silo)
    hub.approve_at(silo)


def _delete_and_prune(hub: Hub, silo: str) -> None:
    def prune(*options: str) -> str:
        """Returns the listing's row for this job's state."""
        rows = hub.ask_agent(silo, "prune", *options).splitlines()
        return next((row for row in rows if f"/{hub.name} (" in row), "")

    hub.until(lambda: " ended " in hub.ask_agent(silo, "audit", f"--job={hub.name}"), "the end in the audit record")
    hub.delete_jobs()
    hub.until(lambda: prune("--yes"), "the deleted job's state")
    assert "keep: newest model" in prune("--dry-run")
    prune("--yes", "--include-newest")
    hub.until(lambda: not prune("--dry-run"), "the removal of that state")


def _freeze_for_a_while(backend: Backend, silo: str) -> None:
    """To the server, a frozen client looks like a link that is down. Unlike a firewall, this works in every backend."""
    backend.signal_client(silo, signal.SIGSTOP)
    try:
        backend.until(lambda: backend.metric("fl_silos", state="connected") == 3, "the end of its session")
        time.sleep(OUTAGE_SECONDS)  # the event itself
    finally:
        backend.signal_client(silo, signal.SIGCONT)


def _gate_of(journey: Journey) -> str:
    if journey.code == "analysis":
        return "rows.csv"
    return {"late": "start", "slow-validation": "validation-2"}.get(journey.event, "round-2")


def _compare(journey: Journey, found: Ending, expected: Ending, last_silo: str) -> None:
    has_result = not (journey.code == "analysis" and journey.lacks_a_silo)
    assert found.outcome == expected.outcome == ("Complete" if has_result else "Failed")
    assert found.reason == expected.reason
    assert found.result == expected.result
    # Only a simulation, or a job with differential privacy, publishes more than three digits.
    assert found.initial_loss in (expected.initial_loss, float(f"{expected.initial_loss or 0:.3g}"))
    assert (found.initial_loss is not None) == journey.evaluates_initial
    assert bool(found.result) == has_result
    if not has_result:
        return
    assert any(last_silo in warning for warning in found.warnings) == journey.lacks_a_silo
    late = [warning for warning in found.warnings if "lacked a late silo" in warning]
    assert bool(late) == (journey.event == "slow-validation")
    lacks_updates = journey.lacks_a_silo and journey.job != "study"  # whose last silo only evaluates
    assert any("lacked a silo" in warning for warning in found.warnings) == lacks_updates
    if journey.backend != "simulate":
        assert _without_exceptions(
            [warning for warning in found.warnings if warning not in late]
        ) == _without_exceptions(expected.warnings)


def _without_exceptions(warnings: list[str]) -> list[str]:
    """A site decides whether it tells the type and the place of an exception. Only on a hub is the remedy to ask it."""
    # A continued job counts only its own rounds, and the simulation beside it has them all.
    warnings = [re.sub(r"^(\d+) of (the last )?\1 rounds? lacked", "all rounds lacked", text) for text in warnings]
    return [re.sub(r" \(.*?\)", "", warning).partition(";")[0] for warning in warnings]
