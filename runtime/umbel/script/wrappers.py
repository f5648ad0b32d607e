"""Observes the calls of other libraries' public methods."""

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any

Observer = Callable[..., object]  # gets the arguments of a call, the first of which is the object


@contextlib.contextmanager
def observe_calls(
    kind: type, name: str, *, before: Observer | None = None, after: Observer | None = None
) -> Iterator[None]:
    """Wraps a method of a class during the block. ``after`` is called only if the method has returned."""
    method = getattr(kind, name)
    is_inherited = name not in vars(kind)

    @functools.wraps(method)
    def observed(*args: Any, **kwargs: Any) -> Any:
        if before:
            before(*args, **kwargs)
        result = method(*args, **kwargs)
        if after:
            after(*args, **kwargs)
        return result

    setattr(kind, name, observed)
    try:
        yield
    finally:
        if is_inherited:
            delattr(kind, name)
        else:
            setattr(kind, name, method)
