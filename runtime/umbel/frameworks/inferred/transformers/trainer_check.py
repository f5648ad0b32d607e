"""Lets a silo make a script's trainer when it joins, so that an unsuitable one is refused before round 1."""

import contextlib
from collections.abc import Iterator
from typing import Any, Self

from umbel.sdk.api import ReturnError, Unsupported
from umbel.sdk.context import Context

OF_A_ROUND = frozenset({"round", "rounds", "state", "generator"})


class _NeedsRound(BaseException):
    """The signal that ends the check. It is not an Exception, so that the script's handlers let it pass."""


class JoiningContext(Context):
    """A context without the values of a round. A script that keeps what it makes from them would keep wrong ones."""

    def __getattribute__(self, name: str) -> Any:
        if name in OF_A_ROUND:
            raise _NeedsRound
        return super().__getattribute__(name)


class CheckedConfigs(set[str]):
    """The configs with which a trainer was checked. All copies of a client share them."""

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self


@contextlib.contextmanager
def until_round_is_needed(ctx: Context) -> Iterator[None]:
    """Leaves the block when it reads a value of a round from ``ctx``. Raises Unsupported if Umbel refuses something.

    An exception of the script itself is left to round 1, which may have what it lacks now.
    """
    object.__setattr__(ctx, "__class__", JoiningContext)
    try:
        yield
    except (ReturnError, Unsupported) as error:
        raise Unsupported(str(error)) from None
    except _NeedsRound, Exception:
        return
    finally:
        object.__setattr__(ctx, "__class__", Context)
