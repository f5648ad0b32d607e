"""Copies the user's client for each virtual client, so that its attributes are its own."""

from __future__ import annotations

import copy
import copyreg
from functools import cache
from typing import TypeVar

from umbel.client.api import Client

App = TypeVar("App", bound=Client)

UNCHANGING = frozenset({int, float, str, bytes, bool, type(None)})
OF_COPIES = ("__reduce_ex__", "__reduce__", "__getstate__", "__new__")  # that a class may have changed
ONLY_FOR_COPIES = ("__copy__", "__deepcopy__", "__setstate__", "__getnewargs__", "__getnewargs_ex__")


def copy_of(app: App) -> App:
    """Returns a deep copy. If a part of the client cannot be copied, such as a lock, all copies share the parts."""
    attributes = getattr(app, "__dict__", {})
    if _is_plain(type(app)) and all(type(value) in UNCHANGING for value in attributes.values()):
        copied = object.__new__(type(app))  # the same as the copy below, but much faster
        copied.__dict__.update(attributes)
        return copied
    try:
        return copy.deepcopy(app)
    except Exception:  # libraries raise various exceptions here
        return copy.copy(app)


@cache
def _is_plain(kind: type) -> bool:
    """Whether objects of this class are nothing but their attributes, and are copied as any object is."""
    own = any(getattr(kind, name) is not getattr(object, name) for name in OF_COPIES)
    own = own or kind in copyreg.dispatch_table or any(hasattr(kind, name) for name in ONLY_FOR_COPIES)
    return not own and not any(vars(base).get("__slots__") for base in kind.__mro__)
