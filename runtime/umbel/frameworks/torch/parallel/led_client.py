"""The interface of a client whose first rank leads the others itself."""

from abc import ABC, abstractmethod

from umbel.sdk.context import Context


class LedClient(ABC):
    """A client whose methods are called only at rank 0, which passes the calls on. No other rank receives the model.

    Attributes:
        out_of_step: A call has failed, so other ranks may wait in a collective operation. All need new processes.
    """

    out_of_step = False

    @abstractmethod
    def follow(self, ctx: Context) -> None:
        """At every other rank: makes the calls that rank 0 passes on, until that calls `release`."""

    @abstractmethod
    def release(self, ctx: Context) -> None:
        """At rank 0: lets `follow` return."""
