"""One `except` clause catches whatever Umbel defines, and those written for earlier releases still work."""

import errno
from collections.abc import Iterator

import pytest

import umbel
import umbel.api
import umbel.cli.client
import umbel.cli.run
import umbel.server.app
from umbel.aggregation.strategy import StrategyError
from umbel.job import JobError
from umbel.tensors.layout import LayoutError
from umbel.wire.address import AddressError


def subclasses(of: type[BaseException]) -> Iterator[type[BaseException]]:
    for each in of.__subclasses__():
        yield each
        yield from subclasses(each)


def test_every_exception_of_the_runtime_is_an_umbel_error() -> None:
    """Those with a private name are caught in the module that raises them."""
    own = [each for each in subclasses(BaseException) if each.__module__.startswith("umbel.")]
    own = [each for each in own if not each.__name__.startswith("_")]
    assert len(own) > 20
    assert [each for each in own if not issubclass(each, umbel.UmbelError)] == []


@pytest.mark.parametrize(
    ("error", "earlier"),
    [(JobError, ValueError), (StrategyError, ValueError), (LayoutError, ValueError), (AddressError, OSError)],
)
def test_earlier_bases_are_kept(error: type[Exception], earlier: type[Exception]) -> None:
    assert issubclass(error, earlier)


def test_an_error_of_the_system_keeps_its_number() -> None:
    assert AddressError(errno.EADDRINUSE, "in use").errno == errno.EADDRINUSE
    assert str(AddressError("x: not an address")) == "x: not an address"
