"""Speeds up the start of commands by skipping or deferring slow parts of their imports."""

from __future__ import annotations

import contextlib
import gc
import importlib.util
import sys
from collections.abc import Iterator
from typing import Any


@contextlib.contextmanager
def without_collection() -> Iterator[None]:
    """Import modules in this block. Garbage collection would take a seventh of the time. Later collections skip what
    the imports have made, since it stays anyway."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if enabled:
            gc.enable()


@contextlib.contextmanager
def without_authorities() -> Iterator[None]:
    """Import aiohttp in this block. It reads all public authorities, for connections that name none of their own, and
    that takes a tenth of a second. Here they are read when the first such connection is made. Blocks do not nest."""
    import ssl

    class Unread(ssl.SSLContext):
        def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
            return _read(self).wrap_bio(*args, **options)

        def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
            return _read(self).wrap_socket(*args, **options)

    read = ssl.SSLContext.load_default_certs

    def _read(context: ssl.SSLContext) -> ssl.SSLContext:
        read(context)
        context.__class__ = ssl.SSLContext
        return context

    def later(context: ssl.SSLContext, purpose: ssl.Purpose = ssl.Purpose.SERVER_AUTH) -> None:
        context.__class__ = Unread

    ssl.SSLContext.load_default_certs = later  # type: ignore[method-assign, assignment]
    try:
        yield
    finally:
        ssl.SSLContext.load_default_certs = read  # type: ignore[method-assign]


def without_rest_of(*packages: str) -> None:
    """From here on, modules of these packages are imported without the packages' own code, which would import all the
    others. An outer package comes before those in it."""
    for name in packages:
        if name not in sys.modules and (spec := importlib.util.find_spec(name)) is not None:
            sys.modules[name] = module = importlib.util.module_from_spec(spec)
            outer, _, inner = name.rpartition(".")
            if outer:
                setattr(sys.modules[outer], inner, module)
