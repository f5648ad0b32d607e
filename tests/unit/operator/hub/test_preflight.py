"""Silos are told to put off the debit of their ledgers until the server says that the preflight has passed."""

from typing import Any

import pytest
from unit.operator.hub.world import World

NOISE = {"differentialPrivacy": {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}}


@pytest.mark.parametrize(
    ("phase", "status", "put_off"),
    [
        ("Gathering", {"reason": "Preflight", "round": 1, "attempt": 0}, True),
        ("Releasing", {"reason": "Releasing", "round": 0, "attempt": 0}, True),
        ("Failed", {"reason": "PreflightFailed", "round": 0, "attempt": 0}, True),
        ("Gathering", {"reason": "WaitingForLedgers", "round": 1, "attempt": 0}, False),
        ("Training", {"round": 1, "attempt": 1}, False),
        ("Gathering", {"round": 2, "attempt": 0}, False),
    ],
)
def test_the_debit_is_put_off_until_the_preflight_has_passed(phase: str, status: dict[str, Any], put_off: bool) -> None:
    world = World(preflight=True, privacy=NOISE)
    world.settle()
    assert {client["spec"].get("preflight") for client in world.clients.values()} == {True}
    world.serve(phase, **status)
    world.settle()
    assert {client["spec"].get("preflight", False) for client in world.clients.values()} == {put_off}
