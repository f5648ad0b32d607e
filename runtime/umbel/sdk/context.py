"""What a call of the user's code can find out about its job, its round and its silo."""

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from copy import copy, deepcopy
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

from umbel.manifest.merging import ROLE_KEY
from umbel.sdk.batches import Batches, epochs_of, unwrapped
from umbel.sdk.call import Call
from umbel.sdk.data_names import KEY, NO_NAMES, DataNames, names_in
from umbel.sdk.device import device
from umbel.sdk.loaders import passes_of
from umbel.sdk.seeding import seed_globals, sequence
from umbel.sdk.step_counter import StepCounter
from umbel.sdk.transforms import seed_transforms

SCALARS = frozenset({int, float, str, bool, type(None)})  # most settings are some, and need no closer look


def copied(settings: Any) -> Any:
    """Returns a copy with its own lists and mappings. The user's code may change it without an effect on the next
    call."""
    if type(settings) in SCALARS:
        return settings
    if type(settings) is dict and SCALARS.issuperset(map(type, settings.values())):
        return settings.copy()
    if isinstance(settings, Mapping):
        return {key: copied(value) for key, value in settings.items()}
    return [copied(value) for value in settings] if isinstance(settings, list) else settings


def take_settings(fields: dict[str, Any]) -> None:
    """Gives the fields of a context their own copy of ``config``, and moves spec.data and the role out of it."""
    config = fields["config"]
    if KEY in config:
        fields["data"] = names_in(config)
        config = {key: value for key, value in config.items() if key != KEY}
    if ROLE_KEY in config:
        fields["role"] = config[ROLE_KEY]
        config = {key: value for key, value in config.items() if key != ROLE_KEY}
    fields["config"] = copied(config)


@dataclass(frozen=True, slots=True)
class Dataset:
    """The dataset on which a silo trains. A client finds it in ``ctx.dataset``.

    Attributes:
        name: The dataset's name in the manifest.
        path: Where this silo keeps it, from the site file or from ``umbel run --data``. None if neither gives a path.
        table: The site's settings for reading it as a table, which `read_table` applies.

    Example:
        To try your data loading without a job, make a context yourself:

        >>> from pathlib import Path
        >>> ctx = umbel.Context(dataset=umbel.Dataset("scans", Path("data/scans")))
        >>> (ctx.dataset.path / "train.csv").as_posix()
        'data/scans/train.csv'
    """

    name: str
    path: Path | None = None
    table: Mapping[str, Any] | None = field(default=None, repr=False, hash=False)


@dataclass(frozen=True)
class Context:
    """The job, the round and the silo of the current call. Each method of a `Client` gets it as ``ctx``.

    All calls in a process get the same object, which always describes the current call. So your code may keep it.

    A client may consist of several processes that train together, which are called ranks. All ranks draw the same
    random numbers and stop at the same step.

    Attributes:
        silo: The silo's name. It is empty in `Client.initial`, which runs at the server.
        dataset: The `Dataset` to train on. Its name is empty at the server.
        config: A copy of ``spec.app.config``, with this silo's own ``config`` merged into it.
        data: The `DataNames` of ``spec.data``, which put columns and classes into the job's order. It also has the
            result of ``spec.prepare``.
        role: ``Train``, or ``Evaluate`` in a test silo, where `Client.num_examples` counts the held-out examples and
            `Client.fit` is never called.
        seed: ``spec.seed``, or 0 if it is not set. It is public, so never draw noise from it.
        round: The current round, from 1. It is 0 outside a round.
        rounds: The job's total number of rounds. It is 0 outside a round.
        state: Arrays by name that this silo keeps. What `fit` leaves here takes effect once the server has committed a
            round with its update. Other methods get a copy.
        state_dir: A folder that survives a restart of the silo's process. It is None at the server.
        strategy: The name of the job's strategy.
        strategy_parameters: The strategy's parameters by name, such as ``mu``.
        rank: The number of this process among the client's ranks, from 0.
        world_size: The number of ranks.
        local_rank: The number of this process among the ranks on its node.
        rendezvous: An address, ``tcp://host:port``, at which the ranks' libraries can connect to each other.

    Example:
        To try a client without a job, make a context yourself:

        >>> ctx = umbel.Context(silo="north", round=1, config={"epochs": 2})
        >>> list(ctx.steps(["batch 1", "batch 2"], epochs=ctx.config["epochs"]))
        ['batch 1', 'batch 2', 'batch 1', 'batch 2']
    """

    silo: str = ""
    dataset: Dataset = Dataset("")
    config: Mapping[str, Any] = field(default_factory=dict)
    seed: int = 0
    round: int = 0
    state_dir: Path | None = None
    strategy: str = ""
    strategy_parameters: Mapping[str, float] = field(default_factory=dict)
    _current_call: Call = field(default_factory=Call, repr=False)  # see `call_of`
    rank: int = 0
    world_size: int = 1
    local_rank: int = 0
    rendezvous: str = ""
    rounds: int = 0
    state: dict[str, Any] = field(default_factory=dict, repr=False)
    data: DataNames = field(default=NO_NAMES, repr=False, kw_only=True)
    role: str = field(default="Train", kw_only=True)

    def __post_init__(self) -> None:
        take_settings(vars(self))

    @cached_property
    def generator(self) -> np.random.Generator:
        """A NumPy generator seeded by the job's seed, the round and the silo. A repeated attempt draws the same
        numbers. Without ``spec.seed``, a real silo trains and evaluates with a secret in place of the job's seed."""
        return np.random.default_rng(sequence(seed_of(self), self.round, self.silo))

    @property
    def device(self) -> str:
        """The device on which this process trains, by torch's name: ``cuda:0``, ``xpu:0``, or ``cpu`` without a GPU.

        Of several ranks on a node each has its own GPU, even if it sees no other.
        """
        return device(self.local_rank)

    @property
    def should_stop(self) -> bool:
        """True if the round is about to close or goes on without this silo. Return the current result then."""
        return self._current_call.counter.stop_here()

    def steps[Batch](self, loader: Iterable[Batch], epochs: float = 1, *, steps: int | None = None) -> Iterator[Batch]:
        """Yields the batches of one round, and counts each as a step. It ends early if the round is about to close.

        The planned number of steps is ``steps``, or else epochs × len(loader). It is unknown for a loader without a
        length.

        Args:
            loader: The batches of one epoch, such as a list or a DataLoader.
            epochs: The number of passes over the loader. It may be a fraction.
            steps: The number of batches to yield, in place of ``epochs``.
        """
        return self._current_call.counter.steps(passes_of(seed_loader(self, loader), epochs, steps, self.round))

    def epochs[Batch](
        self, loader: Iterable[Batch], epochs: float = 1, *, steps: int | None = None
    ) -> Iterator[Batches[Batch]]:
        """Like `steps`, but yields one loader for each epoch. Use it with a function that trains for one epoch.

        Args:
            loader: The batches of one epoch, such as a list or a DataLoader.
            epochs: The number of passes over the loader. It may be a fraction.
            steps: The number of batches in all epochs together, in place of ``epochs``.
        """
        return epochs_of(passes_of(seed_loader(self, loader), epochs, steps, self.round), self._current_call.counter)

    def progress(self, done: int, planned: int | None = None) -> None:
        """Reports the progress of a loop that does not use `steps`.

        Args:
            done: The number of finished steps. Batches that Umbel hands out later are added to it.
            planned: The number of steps in the whole round, if it is known.
        """
        self._current_call.counter.set_counts(done, planned)


# ---- The rest is for Umbel's own code.


def call_of(context: Context) -> Call:
    """Returns the internal side of the call that the context describes."""
    return context._current_call


def seed_of(context: Context) -> int:
    """Returns the seed of this call's random numbers: the silo's secret, or else the job's seed."""
    return context._current_call.secret or context.seed


def seed_call(context: Context) -> None:
    """Puts the default generators back to where they were when the call began."""
    seed_globals(seed_of(context), context.round, context.silo)


def changed(context: Context, call: Call | None = None, /, **public_fields: object) -> Context:
    """Returns a copy of the context with other fields, and for another call if one is given."""
    # A simulation makes thousands in a second, and the constructor of a frozen dataclass is slow.
    fields = context.__dict__ | public_fields
    fields.pop("generator", None)
    take_settings(fields)
    result = object.__new__(Context)
    object.__setattr__(result, "__dict__", fields)
    if call is not None:
        fields["_current_call"] = call
    return result


def overwrite(kept: Context, current: Context) -> Context:
    """Turns ``kept`` into a copy of ``current``, and returns it. So a context that the user's code has kept from an
    earlier call describes this one."""
    if current is not kept:
        vars(kept).clear()
        vars(kept).update(vars(current))
    return kept


@contextlib.contextmanager
def rehearsing(context: Context, round_number: int) -> Iterator[StepCounter]:
    """Lets an adapter try the user's code within a call. The steps, notices and state of the block are discarded."""
    saved = copy(context)
    rehearsal = replace(call_of(context), counter=StepCounter())
    overwrite(context, changed(context, rehearsal, round=round_number, state=deepcopy(context.state)))
    try:
        yield rehearsal.counter
    finally:
        overwrite(context, saved)


def seed_loader(context: Context, loader: Any) -> Any:
    """Returns the user's own loader, whose random transforms now follow the seed, the round and the silo."""
    own = unwrapped(loader)
    call = context._current_call
    seed_transforms(own, seed_of(context), context.round, context.silo, call.seeded_transforms)
    if getattr(own, "persistent_workers", None) is True:
        call.note_persistent_workers(own)
    return own
