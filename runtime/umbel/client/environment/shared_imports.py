"""Lets the silos of a local run share the imports of large libraries, if that makes no difference to the user's code.

A script may set a variable such as OMP_NUM_THREADS and import torch afterwards. It may also import another compiled
package first, which decides whose copy of a C library both use, or add a folder to the import path that has its own
``statistics.py``. A torch that was imported earlier would undo each of these. So the process that makes the initial
model, which runs the user's imports before any silo does, watches what happens. The fork server repeats its imports
of the packages in `forks.SHARED`, in the same order, until the user's code does any of that.

Single modules are reported, and not only packages, because transformers imports torch and its own parts only when
their names are first used.

An import may draw random numbers, as that of rich does. A fork then skips as many, so that the user's code gets the
numbers that it gets in a pod. Where that is not enough, the fork server quits.
"""

import contextlib
import pickle
import random
import socket
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from types import ModuleType
from typing import Any, NamedTuple

import numpy as np

from umbel.common.imports import AfterImport
from umbel.common.processes import forks

OPTIMIZERS_IMPORT = "torch._dynamo"  # which takes as long as torch itself
MAX_DRAWS = 1000  # by one import


class _Snapshot(NamedTuple):
    """This process before or after an import."""

    compiled: set[str]
    modules: set[str]
    random_state: Any
    other_states: bytes  # of NumPy's and torch's default generators

    @classmethod
    def take(cls) -> _Snapshot:
        states: list[object] = [np.random.get_state()]
        torch: Any = sys.modules.get("torch")
        if hasattr(torch, "default_generator"):  # a state that is only seeded counts like no torch at all
            state = torch.get_rng_state()
            if not state.equal(torch.Generator().manual_seed(torch.initial_seed()).get_state()):
                states.append(state.tolist())
        return cls(_compiled_packages(), set(sys.modules), random.getstate(), pickle.dumps(states))

    def count_draws(self, later: _Snapshot) -> int | None:
        """Returns how many words `random` has given since, or None if the generators have changed in any other way."""
        generator = random.Random()
        generator.setstate(self.random_state)
        for count in range(MAX_DRAWS if self.other_states == later.other_states else 0):
            if generator.getstate() == later.random_state:
                return count
            generator.getrandbits(32)
        return None


class _Watcher(AfterImport):
    """An import hook that reports a module when its import begins, so that the fork server imports it at the same
    time. What that import does in turn is not watched, since the fork server does it too."""

    def __init__(self, server: socket.socket, paths: Sequence[str]) -> None:
        super().__init__(self, self._ends, first=self._begins)
        self._server = server
        # The import path before and after the loader has added ``paths``. Only for these orders has the fork server
        # made sure that it hides no module.
        added = [folder for folder in paths if folder not in sys.path]
        self._orders = [_search_order(sys.path), _search_order([*added, *sys.path])]
        self._compiled = _compiled_packages()  # those that the fork server has too
        self._shared: set[str] = set()  # the packages of `forks.SHARED` that the fork server has
        self._importing = ""  # a module that has been reported. If its import fails, no other one is.
        self._before = _Snapshot.take()  # that import
        self._random_state = self._before.random_state  # as long as only shared imports have used `random`
        self._has_changed = False  # the variables or the import path, even if they are as before now
        self._loaded_library = False

    def __contains__(self, name: object) -> bool:
        return not self._importing and str(name).partition(".")[0] in forks.SHARED

    def audit(self, event: str, arguments: tuple[object, ...]) -> None:
        """An audit hook that notices a changed variable, and a C library that is loaded by hand."""
        if event in ("os.putenv", "os.unsetenv"):
            self._has_changed |= not self._importing
        elif event == "ctypes.dlopen" and arguments[0] is not None:
            self._loaded_library |= not self._importing

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        self._has_changed |= not self._importing and _search_order(sys.path) not in self._orders
        return super().find_spec(name, path, target)

    def _begins(self, module: ModuleType) -> None:
        if self.share(module.__name__):
            self._importing = module.__name__
            self._before = _Snapshot.take()

    def _ends(self, module: ModuleType) -> None:
        if module.__name__ != self._importing:
            return
        before = self._before
        after = _Snapshot.take()
        self._compiled |= after.compiled - before.compiled
        self._shared |= forks.SHARED & (after.modules - before.modules | {self._importing})
        self._orders = [_search_order(sys.path)]
        self._importing = ""
        draws = before.count_draws(after)
        if draws is None or (draws and before.random_state != self._random_state):
            forks.tell(self._server, forks.QUIT)
        elif draws:
            forks.tell(self._server, str(draws).encode())
            self._random_state = after.random_state

    def share(self, name: str) -> bool:
        """Reports a module, unless importing it before the user's code could make a difference."""
        package, dot, _ = name.partition(".")
        if self._importing or self._has_changed or _search_order(sys.path) not in self._orders:
            return False
        if dot and package not in self._shared:
            return False
        # Once torch is loaded, the other modules of a shared package bring no C library whose order matters.
        if not (dot and "torch" in self._shared) and (self._loaded_library or _compiled_packages() - self._compiled):
            return False
        forks.tell(self._server, name.encode())
        return True


def _search_order(path: Sequence[str]) -> list[str]:
    """Returns each folder once. Adding the first folder again changes nothing."""
    return list(dict.fromkeys(path))


def _compiled_packages() -> set[str]:
    """Returns the packages outside the standard library of which an extension module is imported."""
    scopes = {name: vars(module) for name, module in list(sys.modules.items()) if type(module) is ModuleType}
    compiled = (name for name, scope in scopes.items() if isinstance(scope.get("__loader__"), ExtensionFileLoader))
    return {name.partition(".")[0] for name in compiled} - sys.stdlib_module_names


@contextlib.contextmanager
def watched(paths: Sequence[str]) -> Iterator[None]:
    """Run the user's imports from ``paths`` in this block. Without a fork server it does nothing."""
    server = forks.for_user_code()
    if server is None:
        yield
        return
    watcher = _Watcher(server, paths)
    sys.meta_path.insert(0, watcher)
    sys.addaudithook(watcher.audit)
    with server:
        try:
            yield
        finally:
            sys.meta_path.remove(watcher)
        if OPTIMIZERS_IMPORT not in sys.modules:  # each silo would import it by itself
            watcher.share(OPTIMIZERS_IMPORT)
