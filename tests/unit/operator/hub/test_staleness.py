"""An object is read again after a watch has reported a change, unless this process has written or read it since."""

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from umbel_operator.hub.cache.staleness import ClientName, Stale, Staleness
from umbel_operator.hub.planning.requeue_intervals import ReadIntervals

A, B = ("umbel-silo-a", "job-a"), ("umbel-silo-b", "job-b")
NOTHING = Stale(False, False, frozenset())


def took(staleness: Staleness, now: float = 1000.0) -> Stale:
    """Returns what is to be read, and marks it as read at the same moment."""
    stale = staleness.take(now, ReadIntervals(300.0, 60.0))
    staleness.mark_read(stale, now)
    return stale


def fresh() -> Staleness:
    """Everything has been read: there is one client, at version 5."""
    staleness = Staleness()
    took(staleness)
    staleness.client_read(A, 5)
    return staleness


def test_at_first_everything_is_read_and_then_nothing() -> None:
    staleness = Staleness()
    assert took(staleness) == Stale(True, True, None)
    assert not took(staleness)
    staleness.reset()
    assert took(staleness) == Stale(True, True, None)


def test_only_clients_that_a_watch_reports_are_read() -> None:
    staleness = fresh()
    assert staleness.client_changed(A, 6)
    assert staleness.client_changed(B, 7), "a new one"
    assert not staleness.client_changed(A, 6), "it is to be read already"
    assert took(staleness) == Stale(False, False, frozenset({A, B}))
    assert took(staleness) == NOTHING


def test_a_report_of_the_operators_own_write_is_ignored() -> None:
    staleness = fresh()
    staleness.client_read(A, 6)  # the apply's answer
    assert not staleness.client_changed(A, 6)
    assert staleness.client_changed(A, 8), "somebody else's change"
    staleness.client_read(A, 9)  # an answer that the watch overtook: it holds that change too
    assert took(staleness) == NOTHING


def test_an_answer_older_than_a_report_does_not_hide_the_change() -> None:
    staleness = fresh()
    staleness.client_changed(A, 8)
    staleness.client_read(A, 7)
    assert took(staleness).clients == {A}


def test_a_deleted_client_is_read_again_even_if_a_late_answer_still_has_it() -> None:
    staleness = fresh()
    staleness.client_changed(B, 7)
    took(staleness)
    staleness.client_deleted(B)
    staleness.client_read(B, 7)
    assert took(staleness).clients == {B}


def test_a_client_that_the_operator_deleted_is_read_again() -> None:
    staleness = fresh()
    staleness.object_deleted("FederatedClient", *A)
    assert took(staleness).clients == {A}


def test_after_a_deletion_objects_of_that_kind_are_read_again() -> None:
    staleness = fresh()
    staleness.object_deleted("StatefulSet", "default", "job-server")
    assert took(staleness) == Stale(True, False, frozenset())
    staleness.object_deleted("Pod", "default", "job-server-0")
    assert took(staleness) == Stale(False, True, frozenset())


def test_what_no_watch_reports_is_read_again_after_its_interval() -> None:
    staleness = fresh()
    assert took(staleness, 1059.0) == NOTHING
    assert took(staleness, 1061.0) == Stale(False, True, frozenset())
    assert took(staleness, 1301.0) == Stale(True, True, frozenset())
    assert took(staleness, 1302.0) == NOTHING


class Hub:
    """An API server with some clients, a watch that is late, and an operator that caches what it reads."""

    def __init__(self) -> None:
        self.version = 0
        self.there: dict[ClientName, int] = {}
        self.events: list[tuple[ClientName, int | None]] = []
        self.staleness = Staleness()
        self.index: set[ClientName] = set()
        self.cache: dict[ClientName, int] = {}
        self.woken = True

    def change(self, name: ClientName) -> int:
        self.version += 1
        self.there[name] = self.version
        self.events.append((name, self.version))
        return self.version

    def delete(self, name: ClientName) -> None:
        if self.there.pop(name, None):
            self.events.append((name, None))

    def deliver(self) -> None:
        if self.events:
            name, version = self.events.pop(0)
            (self.index.discard if version is None else self.index.add)(name)
            if version is None:
                self.staleness.client_deleted(name)
                self.woken = True
            elif self.staleness.client_changed(name, version):
                self.woken = True

    def write(self, name: ClientName, *, heard_first: bool) -> None:
        """The answer comes before the watch reports the write, or after it with ``heard_first``."""
        version = self.change(name)
        while heard_first and self.events:
            self.deliver()
        self.staleness.client_read(name, version)
        self.cache[name] = version

    def look(self, meanwhile: list[Any]) -> None:
        """``meanwhile`` happens between the requests and their answers."""
        self.woken = False
        stale = took(self.staleness)
        if stale.clients is None:
            self.cache.clear()
        answers = {name: self.there.get(name) for name in (self.index if stale.clients is None else stale.clients)}
        for act in meanwhile:
            self.act(act)
        for name, version in answers.items():
            if version is None:
                self.cache.pop(name, None)
                self.staleness.client_missing(name)
            else:
                self.cache[name] = version
                self.staleness.client_read(name, version)

    def act(self, act: Any) -> None:
        match act:
            case "deliver", _:
                self.deliver()
            case "change", name:
                self.change(name)
            case "delete", name:
                self.delete(name)
            case "write", name:
                self.write(name, heard_first=False)
            case "write late", name:
                self.write(name, heard_first=True)
            case "look", meanwhile:
                self.look(meanwhile)
            case "forget", _:
                self.staleness.reset()
                self.woken = True


CLIENTS = st.sampled_from([A, B])
OTHERS = st.tuples(st.sampled_from(["deliver", "change", "delete"]), CLIENTS)
ACTS = st.one_of(
    OTHERS,
    st.tuples(st.sampled_from(["write", "write late"]), CLIENTS),
    st.tuples(st.just("forget"), st.none()),
    st.tuples(st.just("look"), st.lists(OTHERS, max_size=3)),
)


@settings(max_examples=300)
@given(st.lists(ACTS, max_size=20))
def test_once_every_event_has_arrived_the_cache_equals_the_api_server(acts: list[Any]) -> None:
    hub = Hub()
    for act in acts:
        hub.act(act)
    while hub.events or hub.woken:
        while hub.events:
            hub.deliver()
        if hub.woken:
            hub.look([])
    assert hub.cache == hub.there
