"""How long a server waits for its members after the end. The times are those of docs/reference/protocol.md."""

import pytest

from umbel.server.members.handover import Handover

# What the member does at which second, if the job ends at 100; and until when the server waits.
COURSES = {
    "stores": ({101: "asks", 105: "stores"}, 105),
    "never asks": ({}, 160),
    "downloads slowly": ({101: "asks", 900: "stores"}, 900),
    "is away at the end": ({99: "leaves", 110: "joins", 111: "asks", 112: "stores"}, 112),
    "stays away": ({90: "leaves"}, 120),
    "left long ago": ({10: "leaves"}, 100),
    "was sent away": ({99: "is refused"}, 100),
    "resumes its download": ({101: "asks", 300: "leaves", 350: "joins", 400: "stores"}, 400),
    "gives its download up": ({101: "asks", 300: "leaves"}, 360),
    "has a newer session": ({101: "asks", 102: "joins", 103: "is refused", 400: "stores"}, 400),
}


def waits_until(course: dict[int, str], member: str = "a", *, has_model: bool = True, listed: bool = True) -> int:
    now = 0
    handover = Handover(lambda: now)
    handover.connected(member)
    for now in range(1000):
        if now == 100:
            handover.ended(has_model=has_model)
        if (step := course.get(now)) in ("leaves", "is refused"):
            handover.disconnected(member, told=now >= 100, refused=step == "is refused")
        elif step:
            {"joins": handover.connected, "asks": handover.asked, "stores": handover.stored}[step](member)
        if now >= 100 and not handover.is_waiting(lambda _: listed):
            break
    return now


@pytest.mark.parametrize("name", COURSES)
def test_the_server_waits_for_a_silo_that(name: str) -> None:
    course, until = COURSES[name]
    assert waits_until(course) == until


def test_a_device_is_awaited_only_if_it_has_heard_of_the_end() -> None:
    assert waits_until({99: "leaves"}, "phones/1") == 100
    assert waits_until({101: "asks", 102: "leaves"}, "phones/1") == 162


def test_a_silo_that_was_removed_is_not_awaited() -> None:
    assert waits_until({99: "leaves"}, listed=False) == 100


def test_without_a_model_only_those_who_are_connected_are_awaited() -> None:
    assert waits_until({99: "leaves"}, has_model=False) == 100
    assert waits_until({103: "leaves"}, has_model=False) == 103


@pytest.mark.parametrize(
    ("course", "has_model", "until"),
    [({}, True, 600), ({400: "asks", 700: "stores"}, True, 700), ({200: "stores"}, True, 200), ({}, False, 100)],
    ids=["stays away", "asks in time", "stores early", "the job has failed"],
)
def test_a_paused_silo_has_one_timeout_to_ask(course: dict[int, str], has_model: bool, until: int) -> None:
    now = 100
    handover = Handover(lambda: now)
    handover.expect_paused(["a"], 500)
    handover.ended(has_model=has_model)
    for now in range(100, 1000):
        if course.get(now) == "asks":
            handover.connected("a")
            handover.asked("a")
        elif course.get(now) == "stores":
            handover.stored("a")
        if not handover.is_waiting(lambda _: True):
            break
    assert now == until
