"""Copies the user's client for each virtual client, so that its attributes are its own."""

import copy
import copyreg
from collections.abc import Callable
from functools import partial
from weakref import WeakKeyDictionary

from umbel.errors import described
from umbel.sdk.api import Client, Unsuitable

UNCHANGING = frozenset({int, float, str, bytes, bool, type(None)})
OF_COPIES = ("__reduce_ex__", "__reduce__", "__getstate__", "__new__")  # that a class may have changed
ONLY_FOR_COPIES = ("__copy__", "__deepcopy__", "__setstate__", "__getnewargs__", "__getnewargs_ex__")

# A class refers to its module's variables, such as a dataset, so the cache must not keep it alive.
_plain: WeakKeyDictionary[type, bool] = WeakKeyDictionary()


def copier[App: Client](app: App) -> Callable[[], App]:
    """Returns a function that makes deep copies. The client must not change afterwards."""
    return partial(_flat_copy if _is_flat(app) else _deep_copy, app)


def _flat_copy[App: Client](app: App) -> App:
    copied = object.__new__(type(app))
    copied.__dict__.update(app.__dict__)
    return copied


def _deep_copy[App: Client](app: App) -> App:
    """Returns a deep copy of the client.

    Raises:
        Unsuitable: A part of it cannot be copied. Sharing that part could pass one silo's state on to the next.
    """
    try:
        return copy.deepcopy(app)
    except Exception as error:  # libraries raise various exceptions here
        raise Unsuitable(
            f"the client cannot be copied for each simulated silo ({described(error)}); create that part in the "
            "method that first uses it, or keep it in a module-level variable if all silos may share it"
        ) from error


def is_untouched(copied: Client, app: Client) -> bool:
    """Whether a copy is certainly still as it was made."""
    return _is_flat(copied) and _is_flat(app) and vars(copied) == vars(app)


def _is_flat(app: Client) -> bool:
    """Whether the client has no attributes but numbers and texts."""
    plain = _plain.get(type(app))
    if plain is None:
        plain = _is_plain(type(app))
        _plain[type(app)] = plain
    return plain and UNCHANGING.issuperset(map(type, vars(app).values()))


def _is_plain(kind: type) -> bool:
    """Whether objects of this class are nothing but their attributes, and are copied as any object is."""
    own = any(getattr(kind, name) is not getattr(object, name) for name in OF_COPIES)
    own = own or kind in copyreg.dispatch_table or any(hasattr(kind, name) for name in ONLY_FOR_COPIES)
    return not own and not any(vars(base).get("__slots__") for base in kind.__mro__)
