"""The index knows from their labels which FederatedClients a job has."""

from typing import Any

import pytest

from umbel_operator.api import names
from umbel_operator.hub.cache.staleness import ClientName
from umbel_operator.hub.silos.client_index import ClientIndex

ONE = ("umbel-silo-one", "job-x")


class Recorded(ClientIndex):
    def __init__(self) -> None:
        self.reports: list[tuple[str, ClientName, int | None]] = []
        super().__init__(None, lambda *report: self.reports.append(report))  # type: ignore[arg-type]


@pytest.fixture
def index() -> Recorded:
    return Recorded()


def item(uid: str, version: str = "7") -> dict[str, Any]:
    labels = {names.JOB_UID: uid}
    return {"metadata": {"namespace": ONE[0], "name": ONE[1], "labels": labels, "resourceVersion": version}}


def test_a_jobs_clients_are_known_by_name_and_reported_with_their_version(index: Recorded) -> None:
    index.update("ADDED", item("a"))
    index.update("MODIFIED", item("a", "9"))
    assert index.of("a") == {ONE}
    assert index.of("b") == frozenset()
    assert index.reports == [("a", ONE, 7), ("a", ONE, 9)]


def test_a_deleted_client_is_reported_and_removed(index: Recorded) -> None:
    index.update("ADDED", item("a"))
    index.update("DELETED", item("a", ""))
    assert index.of("a") == frozenset()
    assert index.reports[-1] == ("a", ONE, None)
    index.update("DELETED", item("a"))
    assert len(index.reports) == 2


def test_a_client_that_was_made_again_belongs_to_its_new_job(index: Recorded) -> None:
    """The watch had a gap while the client was deleted and made again."""
    index.update("ADDED", item("a"))
    index.update("MODIFIED", item("b", "9"))
    assert (index.of("a"), index.of("b")) == (frozenset(), {ONE})
    assert index.reports[1:] == [("a", ONE, None), ("b", ONE, 9)]
