"""Observes the calls of other libraries' public methods."""

import contextlib
import functools
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any

Observer = Callable[..., object]  # gets the arguments of a call, the first of which is the object
Surrounding = Callable[..., contextlib.AbstractContextManager[object]]  # gets the same arguments


@contextlib.contextmanager
def observe_calls(
    kind: type | ModuleType,
    name: str,
    *,
    before: Observer | None = None,
    after: Observer | None = None,
    around: Surrounding | None = None,
) -> Iterator[None]:
    """Wraps a class's method or a module's function during the block. ``after`` is called if it has returned."""
    method = getattr(kind, name)
    is_inherited = name not in vars(kind)

    @functools.wraps(method)
    def observed(*args: Any, **kwargs: Any) -> Any:
        if before:
            before(*args, **kwargs)
        with around(*args, **kwargs) if around else contextlib.nullcontext():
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
