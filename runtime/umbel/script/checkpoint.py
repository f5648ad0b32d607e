"""Saves what a script has named in ``keep``, its `FoundObjects`, and the default random generators.

A checkpoint is a folder in the silo's state directory, which the script's own process writes. Its pickles have plain
values and the libraries' own states. They name no class of Umbel's, so that a later release opens them.
"""

import contextlib
import math
import pickle
import random
import secrets
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from umbel.script.checkpoint_tensors import CheckpointTensors, open_tensors
from umbel.script.client_link import ClientLink
from umbel.script.errors import ScriptError
from umbel.script.found_objects import FoundObjects, SavedObject, load_state
from umbel.script.in_place import has_tensors_to_fill, keeping_containers, load_in_place
from umbel.script.keep_changes import split_keep
from umbel.script.keep_check import KeepCheck, is_optimizer, is_scheduler
from umbel.script.made_objects import is_transformer, list_picklable_steps
from umbel.script.round_history import TABLES, RoundHistory, find_history
from umbel.script.tensor_pickles import TensorUnpickler, TensorWriter
from umbel.sdk.api import ScriptFailed
from umbel.sdk.seeding import mix_secret

# The files of a checkpoint.
KEPT = "kept"  # a pickle of the position, the generators, and the objects' states; see also `checkpoint_tensors`
DIGESTS = "digests.json"  # the silo adds this file and the next
SUCCESSOR = "successor.json"
KINDS = "a dict, a list, an array, a random generator, or an object with `state_dict` and `load_state_dict`"


class LoopPosition(NamedTuple):
    """Where in the script's loop a checkpoint was made.

    Attributes:
        item: The index of the current item.
        last: The index of the round's last item.
        paused: Whether the script was inside `steps`, at a deadline.
        closing: Whether the loop had ended.
        length: The loop's number of items, or infinity if unknown.
    """

    item: int
    last: int
    paused: bool = False
    closing: bool = False
    length: float = math.inf


class StateAccess(NamedTuple):
    """The functions that read an object's state, and that write one back into the same object."""

    get: Callable[[], Any]
    set: Callable[[Any], object]


class NotSaved(ScriptFailed):
    """The error that a checkpoint could not be written. It costs the round, and the earlier ones stay as they are."""

    def __init__(self, folder: Path, cause: Exception) -> None:
        reason = getattr(cause, "strerror", None) or " ".join(str(cause).split())
        super().__init__(
            f"the checkpoint could not be written to {folder.parent} ({reason}); check the free space there, and "
            "state.size in the site file"
        )


def new_folder(parent: Path) -> Path:
    return parent / secrets.token_hex(8)


@contextlib.contextmanager
def writing(folder: Path) -> Iterator[None]:
    """Makes the folder, and removes it if the block fails. Raises NotSaved."""
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        yield
    except Exception as error:  # for a full disk, torch and safetensors raise errors of their own
        shutil.rmtree(folder, ignore_errors=True)
        raise NotSaved(folder, error) from error


class KeptObjects:
    """The checkpoints of the objects in ``keep``. Raises ScriptError if one of them cannot be saved.

    Of several ranks, the first one saves its objects, and the default generators of each.

    Args:
        history: It is saved and restored together with the checkpoints.
        model: The script's torch module, or None.
        made: The optimizers, schedulers and gradient scalers from before a loop.

    Attributes:
        check: Finds what ``keep`` lacks. Only a script's own loop turns it on.
    """

    def __init__(
        self, keep: Sequence[Any], model: Any = None, *, history: RoundHistory | None = None, made: Sequence[Any] = ()
    ) -> None:
        self._keep = list(keep)
        self.check = KeepCheck(self._keep, model)
        self.found = FoundObjects(made, self.check)
        self._history = history or RoundHistory()
        # A checkpoint stores these, and is refused if they differ. So the classes that trainers keep cannot be renamed.
        self._type_names = [type(kept).__name__ for kept in self._keep]
        self._roles = [
            self.check.describe_role(kept) if is_optimizer(kept) or is_scheduler(kept) else "" for kept in self._keep
        ]
        self._accesses = [_make_state_access(kept) for kept in self._keep]
        _refuse_inner_objects(self._keep)
        # The states are pickled in three groups. Dicts and lists come first, so that `restore_containers` can stop
        # after them. Modules and tensors come last: their states are loaded onto the CPU, which must not happen to a
        # tensor that they share with another object.
        self._containers = [index for index, kept in enumerate(self._keep) if isinstance(kept, dict | list)]
        others = [index for index in range(len(self._keep)) if index not in self._containers]
        self._order = self._containers + sorted(others, key=lambda index: _copies_in_place(self._keep[index]))
        self._pickle_states(TensorWriter())  # to fail before the first round if that is impossible
        self._files = CheckpointTensors()

    @property
    def may_hold_best(self) -> bool:
        """Whether ``keep`` has a dict, a list, an array or a module, in which a script could remember its best."""
        return any(isinstance(kept, dict | list | np.ndarray) or _copies_in_place(kept) for kept in self._keep)

    def _pickle_states(self, tensors: TensorWriter) -> bytes:
        states = [self._accesses[index].get() for index in self._order]
        try:
            return tensors.dumps(states)
        except (pickle.PicklingError, AttributeError, TypeError) as error:
            raise ScriptError(
                f"`keep` contains an object that cannot be pickled: {error}; keep only its values"
            ) from None

    def saver(
        self, position: LoopPosition, client: ClientLink, folder: Path, *, is_base: bool = False, may_link: bool = False
    ) -> Callable[[], None]:
        """Returns a function that writes the checkpoint. Nothing is copied, so call it before the script goes on.

        Args:
            is_base: Whether a checkpoint with ``may_link`` may follow.
            may_link: Whether nothing was trained since that base, so that the two may share their tensors.
        """
        tensors = TensorWriter()
        pickles = self._pickle_states(tensors)
        undecided = {}
        for role, own in self.check.list_undecided().items():
            with contextlib.suppress(Exception):  # the script has not asked for this state, so it must not fail for it
                undecided[role] = tensors.dumps([own.state_dict()])
        generators = client.gather(default_generator_states())
        saved = {
            "position": tuple(position),
            "kinds": self._type_names,
            "roles": self._roles,
            "pickles": pickles,
            "found": self.found.save(tensors.dumps),
            "undecided": undecided,
            "by_rank": generators,
            "has_secret": bool(client.task.job.secret),
        }
        if not client.task.job.has_checks:  # compat(0.11): the silo of such a job may be rolled back
            saved |= {table: getattr(self._history, table) for table in TABLES}

        def save() -> None:
            if client.rank > 0:
                return
            with writing(folder):
                # compat(0.11): that release would not find moved tensors, so `may_move` depends on the job.
                moved = self._files.link(tensors.tensors, folder, client.task.job.has_checks) if may_link else None
                if moved is None:
                    self._files.write(tensors.tensors, folder, is_base=is_base)
                (folder / KEPT).write_bytes(pickle.dumps(saved | {"moved": moved or {}}))
                self._history.save(find_history(client.checkpoints))

        return save

    def restore_containers(self, folder: Path, client: ClientLink) -> LoopPosition:
        """Fills the dicts and lists, which the script may read on its way to the position of the checkpoint."""
        saved = _read(folder)
        earlier, _ = self._split_added(saved)
        earlier._restore_objects(earlier._containers, saved, folder, client)  # noqa: SLF001
        return LoopPosition(*saved["position"])

    def restore(self, folder: Path, client: ClientLink) -> None:
        saved = _read(folder)
        earlier, added = self._split_added(saved)
        found = [SavedObject(*entry) for entry in saved.get("found", ())]  # 0.11.0 has none

        def loads(pickled: bytes, own: Any) -> Any:
            with open_tensors(folder, saved.get("moved", {})) as read:
                unpickler = TensorUnpickler(pickled, read, client.device if client.ranks > 1 else None)
                unpickler.on_cpu = has_tensors_to_fill(own)
                return unpickler.load()

        with keeping_containers([*self._keep, *self.found.list_all()]):
            earlier._restore_objects(earlier._order, saved, folder, client)  # noqa: SLF001
            self.found.restore(found, loads)
            # A script that has failed with StateNotKept may have been corrected in either way.
            undecided = saved.get("undecided", {})
            for own in (*added, *self.found.list_saved_here()) if undecided else ():
                role = self.check.describe_role(own)
                if role in undecided and not any(entry.role == role for entry in found):
                    load_state(own, loads(undecided[role], own))
        self._history.load(find_history(client.checkpoints), saved)
        by_rank = saved.get("by_rank") or [saved["generators"]]  # 0.4.0 has those of rank 0
        restore_default_generators(by_rank[client.rank % len(by_rank)])  # the silo may have got more ranks
        if not saved.get("has_secret"):  # this job may continue one that had a public seed
            mix_secret(client.task.job.secret)

    def _split_added(self, saved: Any) -> tuple[KeptObjects, list[Any]]:
        """Returns the objects that ``keep`` had at the checkpoint, and those that a corrected script has added."""
        if (saved["kinds"], saved.get("roles", self._roles)) == (self._type_names, self._roles):
            return self, []
        earlier, added = split_keep(saved, self._keep, self.found.list_saved_here(), self.check.describe_role)
        return KeptObjects(earlier), added

    def _restore_objects(self, indices: Sequence[int], saved: Any, folder: Path, client: ClientLink) -> None:
        states = saved.get("states")  # release 0.4.0 stored them here, with their tensors
        if states is None:
            states = {}
            with open_tensors(folder, saved.get("moved", {})) as read:
                unpickler = TensorUnpickler(saved["pickles"], read, client.device if client.ranks > 1 else None)
                for index in indices:
                    kept = self._keep[index]
                    if isinstance(kept, dict | list) and not hasattr(kept, "load_state_dict"):
                        kept.clear()  # so that a GPU never holds both
                    unpickler.on_cpu = _copies_in_place(kept) or has_tensors_to_fill(kept)
                    states[index] = unpickler.load()
        # They are set in the order of ``keep``, and not in that of the pickle.
        for index in sorted(indices):
            self._accesses[index].set(states[index])


def _read(folder: Path) -> Any:
    with (folder / KEPT).open("rb") as file:
        return pickle.load(file)  # noqa: S301


def _copies_in_place(kept: Any) -> bool:
    """Whether a state is copied into the object's own tensors, so that it needs no room on a GPU."""
    torch = sys.modules.get("torch")
    return torch is not None and isinstance(kept, torch.nn.Module | torch.Tensor)


def _make_state_access(kept: Any) -> StateAccess:
    torch = sys.modules.get("torch")
    if hasattr(kept, "state_dict") and hasattr(kept, "load_state_dict"):
        return StateAccess(kept.state_dict, partial(load_in_place, kept))
    if isinstance(kept, dict):
        return StateAccess(lambda: dict(kept), lambda state: _refill(kept, state))
    if isinstance(kept, list):
        return StateAccess(lambda: list(kept), lambda state: kept.__setitem__(slice(None), state))
    if isinstance(kept, np.ndarray):
        return StateAccess(lambda: kept, lambda state: np.copyto(kept, state))
    if torch and isinstance(kept, torch.Tensor):
        return StateAccess(kept.detach, lambda state: kept.detach().copy_(state))
    if isinstance(kept, np.random.Generator):
        return StateAccess(lambda: kept.bit_generator.state, lambda state: setattr(kept.bit_generator, "state", state))
    if isinstance(kept, random.Random):
        return StateAccess(kept.getstate, kept.setstate)
    if hasattr(kept, "get_state") and hasattr(kept, "set_state"):  # torch.Generator and numpy.random.RandomState
        return StateAccess(kept.get_state, kept.set_state)
    if is_transformer(kept):
        steps = list_picklable_steps(kept)
        return StateAccess(lambda: [dict(vars(step)) for step in steps], partial(_set_attributes, steps))
    remedy = ". To keep the attributes of a plain object, write keep=[vars(...)]" if hasattr(kept, "__dict__") else ""
    raise ScriptError(f"`keep` cannot restore a {type(kept).__name__} in place; pass {KINDS}{remedy}")


def _refuse_inner_objects(keep: Sequence[Any]) -> None:
    """Refuses an optimizer, a module or a parameter that is nested at any depth in a dict or a list.

    Dicts and lists are restored with copies, and the copy of an optimizer would train copies of the parameters.

    Raises:
        ScriptError: ``keep`` has such a nested object.
    """
    unvisited: list[Any] = [kept for kept in keep if isinstance(kept, dict | list)]
    seen = set()
    while unvisited:
        container = unvisited.pop()
        seen.add(id(container))
        for member in container.values() if isinstance(container, dict) else container:
            if hasattr(member, "load_state_dict") or getattr(member, "requires_grad", False):
                raise ScriptError(
                    f"`keep` has a {type(member).__name__} inside a {type(container).__name__}, where a restart would "
                    "replace it with a copy; list it directly in `keep`, as in keep=[*optimizers]"
                )
            if isinstance(member, dict | list | tuple) and id(member) not in seen:
                unvisited.append(member)


def _set_attributes(objects: Sequence[Any], states: Sequence[dict[str, Any]]) -> None:
    for own, state in zip(objects, states, strict=True):
        vars(own).update(state)


def _refill(kept: dict[Any, Any], state: dict[Any, Any]) -> None:
    kept.clear()
    kept.update(state)


def default_generator_states() -> dict[str, Any]:
    return {name: access.get() for name, access in _find_default_generators().items()}


def restore_default_generators(states: Mapping[str, Any]) -> None:
    for name, access in _find_default_generators().items():
        if name in states:
            access.set(states[name])


def _find_default_generators() -> dict[str, StateAccess]:
    generators = {"random": StateAccess(random.getstate, random.setstate), "numpy": _make_state_access(np.random)}
    torch = sys.modules.get("torch")
    if torch:
        generators["torch"] = _make_state_access(torch.default_generator)
        for name in ("cuda", "xpu"):
            backend = getattr(torch, name)
            if backend.is_initialized():  # asking for the states would initialize it, and take memory on a GPU
                generators[name] = StateAccess(backend.get_rng_state_all, partial(_set_gpu_generators, backend))
        if torch.backends.mps.is_available():
            generators["mps"] = StateAccess(torch.mps.get_rng_state, torch.mps.set_rng_state)
    return generators


def _set_gpu_generators(backend: Any, states: Sequence[Any]) -> None:
    """The process may see fewer GPUs than the one that has saved the states."""
    backend.set_rng_state_all(states[: backend.device_count()])
