"""The interface of algorithms that have client-side logic as well as a step at the server.

Algorithms such as SCAFFOLD change how a silo trains, keep state there, and exchange more than the model. With this base
class such an algorithm is one file, which works with every framework's adapter, in real silos and in simulations. Umbel
sends its vectors, sums the replies exactly, and saves its state. What a silo keeps counts only once the server has
committed the round, so both sides stay consistent after a failure.

An algorithm sees the trained weights of a model as one float64 vector. Buffers are averaged without it. In a silo,
arrays have one row for each client: a real silo has one row, and a simulation may pass many clients at once.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Protocol

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.strategy import Aggregate, Floats, StrategyError
from umbel.algorithms.fedavg import FedAvg

AfterStep = Callable[[int, Floats], Floats | None]

EMPTIED = "umbel/emptied"  # in a state, in place of the constructor's arrays once all of them are removed
SCALAR = "reply/"  # before the name of a scalar reply, which travels among the metrics of an update


@dataclass(frozen=True, slots=True)
class Fit:
    """The result of one call of the client's ``fit``.

    Attributes:
        change: The trained weights minus the starting weights.
        steps: A column with the number of completed steps, or 0 if the client does not count them.
        gradients: A column that says whether the client returned a gradient, which counts as one step of
            ``serverLearningRate``.
        paths: Each client's weights after each step, if recorded. Empty for a client whose steps are hidden or too
            many.
        untrained: True for the weights of each tensor that a client has neither corrected nor changed, as if it were
            frozen there. Known only if the training had a ``correction``.
    """

    change: Floats
    steps: Floats
    gradients: NDArray[np.bool_]
    paths: Sequence[Sequence[Floats]] = ()
    untrained: NDArray[np.bool_] | bool = False


class Silo(Protocol):
    """What an algorithm can do in a silo."""

    @property
    def model(self) -> Floats:
        """The global model."""

    @property
    def round(self) -> int:
        """The round's number, from 1."""

    @property
    def tensors(self) -> Mapping[str, slice]:
        """Where each trained tensor lies in a vector, by its name."""

    @property
    def received(self) -> Mapping[str, Floats]:
        """The vectors that `Algorithm.broadcasts` names."""

    def get(self, name: str, default: Floats | float | None = None) -> Floats:
        """Returns a copy of a value that the silo keeps between rounds.

        Args:
            default: The initial value. None means a vector of zeros.
        """

    def keep(self, name: str, value: Floats) -> None:
        """Keeps a value. It counts once the server has committed a round with this update."""

    def fit(self, *, correction: Floats | None = None, mu: float | None = None, record: bool = False) -> Fit:
        """Trains the global model. The result is the silo's update.

        Args:
            correction: A vector that is added to each gradient.
            mu: Adds ``mu`` times the difference from the starting model to each gradient.
            record: Whether to fill ``Fit.paths``.
        """

    def fit_personal(self, start: Floats, *, mu: float = 0.0, after_step: AfterStep | None = None) -> Fit:
        """Trains a model that stays in the silo, in the time that ``fit`` has left.

        Args:
            mu: The strength of the pull towards the global model.
            after_step: Receives a client's row and the change of its weights, and may return the weights from which to
                continue. That change and ``Fit.change`` are relative to the weights that were set last.
        """


@dataclass(frozen=True, slots=True)
class Total:
    """The aggregated result of a closed round.

    Attributes:
        model: The global model before the round.
        update: The weighted mean of the updates.
        replies: The weighted mean of each reply.
        members: The number of silos whose updates count. The means are taken over these silos.
        population: The number of all training silos.
        round: The round's number, starting at 1.
        tensors: Each trained tensor's position in a vector.
        scalars: The weighted mean of each of ``Algorithm.scalar_replies``.
    """

    model: Floats
    update: Floats
    replies: Mapping[str, Floats]
    members: int
    population: int
    round: int = 0
    tensors: Mapping[str, slice] = field(default_factory=dict)
    scalars: Mapping[str, float] = field(default_factory=dict)


class Algorithm(FedAvg):
    """The base class for algorithms with client-side logic. Name a subclass as ``module:Class`` in
    ``spec.strategy.name``.

    `train` and `personal` run in each silo, and `aggregate` at the server. All of them see the model's trained weights
    as one float64 vector. The base class itself does what FedAvg does.

    Args:
        parameters: The job's ``spec.strategy.parameters``, with the defaults filled in.
        weighting: The job's ``spec.strategy.weighting``: ``Examples`` or ``Uniform``.

    Attributes:
        kept: The server's arrays by name. They go into each checkpoint.
        broadcasts: The names of the arrays in ``kept`` that are sent with the model. Each is zero until it is set.
        replies: The names of the vectors that `train` returns.
        scalar_replies: The names of the single numbers that `train` returns besides.
        trainings: How often `train` calls the client's `fit`.
        needs_steps: Whether to refuse a client that does not count its steps.
        plain_rate: The name of the parameter with the learning rate, if the algorithm is correct only for plain SGD.
        records: Whether `train` records the weights after each step. A simulation then passes fewer clients at once.

    Example:
        Each silo reports only the direction of its change, and the server takes a step of fixed size. The ``client.py``
        is that of `umbel.Client`.

        ```python
        # signs.py
        import numpy as np
        import umbel

        class SignSteps(umbel.Algorithm):
            defaults = {"size": 0.25}
            replies = ("sign",)

            def train(self, silo):
                return {"sign": np.sign(silo.fit().change)}

            def aggregate(self, total):
                return self.parameters["size"] * np.sign(total.replies["sign"])
        ```

        >>> job = umbel.Job("client:app", rounds=3, strategy="signs:SignSteps")
        >>> umbel.simulate(job, quiet=True).model["mean"].tolist()
        [0.75]
    """

    broadcasts: ClassVar[tuple[str, ...]] = ()
    replies: ClassVar[tuple[str, ...]] = ()
    scalar_replies: ClassVar[tuple[str, ...]] = ()
    trainings: ClassVar[int] = 1
    needs_steps: ClassVar[bool] = False
    plain_rate: ClassVar[str] = ""
    records: ClassVar[bool] = False
    _prefilled: bool | None = None  # whether a constructor has put something into ``kept``

    def __init_subclass__(cls, **named: Any) -> None:
        super().__init_subclass__(**named)
        # Scalar replies travel among an update's metrics. A subclass's list replaces that of its base.
        others = {name for name in cls.scalars if not name.startswith(SCALAR)}
        cls.scalars = frozenset({*others, *(SCALAR + name for name in cls.scalar_replies)})

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        super().__init__(parameters, weighting)
        self.kept: dict[str, Any] = {}
        self._change: Floats = np.zeros(0)

    # ---- in the silo

    def train(self, silo: Silo) -> Mapping[str, Floats] | None:
        """Trains in a silo by calling ``silo.fit`` once. Returns the `replies` and the `scalar_replies` by name.

        Args:
            silo: The global model, the silo's own state, and the methods that train.
        """
        silo.fit()
        return None

    def personal(self, silo: Silo) -> Floats | None:
        """Returns the model that the silo evaluates and keeps at the end, or None for the global model.

        Args:
            silo: The global model and the silo's own state.
        """
        return None

    @property
    def is_personal(self) -> bool:
        """Whether a subclass has its own `personal`."""
        return type(self).personal is not Algorithm.personal

    # ---- at the server

    def aggregate(self, total: Total) -> Floats:
        """Returns what to add to the global model at the end of a round.

        Args:
            total: The global model, and the weighted means of the round's updates and replies.
        """
        return self.rate * total.update

    def reply_bound(self, max_abs: float) -> float:
        """Returns the largest magnitude of a value in a reply that the server accepts.

        Args:
            max_abs: The largest magnitude that it accepts in an update.
        """
        return max_abs

    def close(self, total: Total) -> None:
        change = self.aggregate(total)
        if change is None or np.shape(change) not in ((), (1,), total.model.shape):
            returned = "None" if change is None else f"shape {np.shape(change)}"
            remedy = f"return the model's change, shape {total.model.shape}"
            raise StrategyError(f"`aggregate` returned {returned}; {remedy}")
        self._change = np.array(np.broadcast_to(change, total.model.shape), np.float64)

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        return self._change[where]

    def state(self) -> dict[str, NDArray[Any]]:
        arrays = {name: np.asarray(value) for name, value in self.kept.items()}
        # An empty state would pass for a new job's, and a restart would bring the constructor's arrays back.
        return arrays or ({EMPTIED: np.zeros(1)} if self._prefilled else {})

    def restore(self, state: Mapping[str, NDArray[Any]]) -> None:
        """Loads `kept` from a checkpoint's state.

        A new job is restored from no state. Then what a constructor has put into ``kept`` stays.
        """
        # Our constructor cannot know this, since a subclass fills ``kept`` after it. No round has run yet.
        if self._prefilled is None:
            self._prefilled = bool(self.kept)
        if state or not self._prefilled:
            self.kept = {name: np.require(array, None, "W") for name, array in state.items() if name != EMPTIED}
