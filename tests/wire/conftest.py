"""One server for all tests of faults. If a fault left something behind, the tests after it would fail, which is
intended."""

from collections.abc import AsyncIterator, Iterator

import pytest

from .cohort import LATECOMER, SILOS, Cohort, gathered
from .deployment import Deployment, deployed, manifest


@pytest.fixture(scope="session", params=["grpcs", "https"])
def scheme(request: pytest.FixtureRequest) -> str:
    """Runs each test with every transport, since all must behave alike."""
    return str(request.param)


@pytest.fixture
def only_grpc(scheme: str) -> None:
    """For faults that HTTP does not have. `test_http_requests` has those of HTTP."""
    if scheme != "grpcs":
        pytest.skip("a fault in frames or calls of gRPC's")


@pytest.fixture
def only_http(scheme: str) -> None:
    if scheme != "https":
        pytest.skip("about requests of HTTP")


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory, scheme: str) -> Iterator[Deployment]:
    with deployed(tmp_path_factory.mktemp("server"), manifest([*SILOS, LATECOMER]), scheme) as running:
        yield running


@pytest.fixture
async def cohort(server: Deployment) -> AsyncIterator[Cohort]:
    """Four members in an open round. silo-4 is the one that misbehaves."""
    async with gathered(server) as four:
        yield four
