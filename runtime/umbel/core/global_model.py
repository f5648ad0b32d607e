"""The global model, with everything that decides how it changes: the strategy, and the sums of the open round.

A *broadcast* is the model together with an algorithm's further vectors, such as SCAFFOLD's control variate. A *reply*
is an update together with such vectors. ``down`` is the layout of the model, and ``up`` that of an update.

*Masters* are master weights, as in mixed-precision training. If the model has half precision, or travels as 4-bit
differences, the strategy changes a precise copy, so that small steps add up and are not rounded away.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation import checks
from umbel.aggregation.accumulator import Accumulator
from umbel.aggregation.member_dp import sum_noise
from umbel.aggregation.next_model import trained_mean
from umbel.aggregation.query import Bytes, Query, trained, vector_of
from umbel.aggregation.round_aggregation import AdmittedUpdate, RoundAggregation, RoundResult
from umbel.aggregation.single_updates import RebasingStrategy
from umbel.aggregation.spooled_sum import SpooledUpdate, examine_spooled
from umbel.aggregation.strategy import RoundStart, UpdateFacts
from umbel.algorithms import query_of, strategy_of
from umbel.algorithms.algorithm import SCALAR, Algorithm, Total
from umbel.core import strategy_checks
from umbel.job import FederatedJob
from umbel.privacy.noise import Noise
from umbel.privacy.terms import noise_of
from umbel.rounds.events import UpdateArrived
from umbel.tensors import codecs, model_difference
from umbel.tensors.difference import segments
from umbel.tensors.layout import HALVES, STATE_DTYPES, Array, Layout, is_float

MASTER = "umbel/master/"  # in the saved arrays, before the dtype of the weights that have a master


@dataclass(slots=True)
class Arrival:
    """A reply that has passed the checks.

    Attributes:
        buffer_values: Its floating-point buffers are values. A client may send differences instead.
        errors: What `codecs.decode` has returned.
        batch: The array of which ``reply`` is a row, if there is one. Its rows arrive in their order.
        spooled: The reply, if it is in the spool. Then ``reply`` is empty.
    """

    event: UpdateArrived
    reply: Bytes
    buffer_values: bool = True
    errors: float = 0.0
    batch: Bytes | None = None
    spooled: SpooledUpdate | None = None

    def erase(self) -> None:
        """Destroys a reply that does not count."""
        self.reply[:] = 0
        if self.spooled is not None:
            self.spooled.erase()


Accepted = tuple[Arrival, AdmittedUpdate]


class GlobalModel:
    """The server's model, with the strategy and the sums from which the next model is made.

    Servers and simulations create it with `umbel.secure_aggregation.server_side.aggregation_of`. Only one thread at a
    time may change it.

    Args:
        arrays: What `arrays` returned in an earlier process.
        simulated: Whether the noise is derived from the seed.
        may_refine: See `RoundAggregation`.

    Attributes:
        broadcast: The bytes that silos get. They change in place.
        model: The part of ``broadcast`` with the layout ``down``.

    Raises:
        StrategyError: The strategy cannot be used for this job.
    """

    needs_unmasking = False  # whether the round engine has to wait for that before a sum can be used

    def __init__(
        self,
        job: FederatedJob,
        down: Layout,
        model: Bytes,
        arrays: Mapping[str, Array] | None = None,
        *,
        simulated: bool = False,
        may_refine: bool = True,
    ) -> None:
        self.strategy = strategy_of(job)
        self.simulated = simulated
        strategy_checks.check(job, self.strategy, down)
        self.weights = job.spec.strategy.weights
        terms = noise_of(job)
        self.noise = Noise(terms, job.spec.seed if simulated else None) if terms else None
        self.query: Query = query_of(self.strategy, down)
        self.broadcast = self.query.broadcast.empty() if self.query.broadcasts else model
        self.model = self.query.model_in(self.broadcast)
        rounds = job.spec.rounds
        up = self.query.up
        self._max_abs = job.spec.limits.max_abs
        rescale = rounds.rescale_cap if rounds.partial_updates == "Rescale" else 1.0
        self.aggregation = RoundAggregation(
            down,
            up,
            self.strategy,
            max_abs=self._max_abs,
            largest_rescale=rescale,
            noise=sum_noise(job, self.noise),
            may_refine=may_refine,
            sums=self._new_sum(),
        )
        self._algorithm = self.strategy if isinstance(self.strategy, Algorithm) else None
        self.reply_bound = self._algorithm.reply_bound(self._max_abs) if self._algorithm else 0.0
        self._replies = Accumulator(self.query.reply_vectors) if self.query.replies else None
        # An update is a difference to the model that its silo got. These parts of that model are needed to read it.
        self._rebased_segments = [
            segment
            for segment in segments(down, up)
            if not segment.trained or isinstance(self.strategy, RebasingStrategy)
        ]
        self.earlier: dict[int, list[NDArray[Any]]] = {}  # by version
        self._masters: dict[str, NDArray[Any]] = {}
        self._scalar_sums: dict[str, Fraction] = {}  # weighted, of the algorithm's scalar replies
        self._round = 0
        by_differences = codecs.named(job.spec.compression.model) == codecs.INT4
        self.aggregation.only_masters = by_differences
        self._difference = self._new_bytes(codecs.encoded_length(codecs.INT4, down)) if by_differences else None
        self.difference: Bytes | None = None  # from the version before to ``model``, if there is one
        self.restore(model, arrays or {})

    def _new_sum(self) -> Accumulator | None:
        """Returns the accumulator of a subclass; None for the usual one."""
        return None

    def _new_bytes(self, length: int) -> Bytes:
        return np.empty(length, np.uint8)

    # ---- checkpoints

    def arrays(self) -> dict[str, Array]:
        """Returns what a checkpoint holds beside the model. These are no copies."""
        return {**self.strategy.state(), **{MASTER + dtype: master for dtype, master in self._masters.items()}}

    def explain_unstorable_state(self) -> str:
        """Returns why a checkpoint could not hold the strategy's state; empty if it can."""
        for name, array in self.strategy.state().items():
            dtype = np.asarray(array).dtype.name
            if dtype not in STATE_DTYPES:
                return f"a checkpoint cannot store {name!r}, of dtype {dtype}; keep only numbers and arrays of them"
        return ""

    def restore(self, model: Bytes, arrays: Mapping[str, Array]) -> None:
        """Takes ``arrays`` over without a copy, so that a restart needs no more memory than the first start."""
        if not np.may_share_memory(model, self.model):
            self.model[:] = model
        self.strategy.restore({name: array for name, array in arrays.items() if not name.startswith(MASTER)})
        self._masters = {
            region.dtype: self._make_master(region.dtype, arrays.get(MASTER + region.dtype, region.of(self.model)))
            for region in trained(self.query.down)
            if region.dtype in HALVES or self._difference is not None
        }
        self.difference = None
        self._fill_broadcast()

    def _make_master(self, dtype: str, values: Array) -> NDArray[Any]:
        """Returns the master of the weights of this dtype, with these values."""
        master = np.require(values, master_dtype(dtype), "W")
        return master.copy() if np.may_share_memory(master, self.model) else master

    def _fill_broadcast(self) -> bool:
        """Copies the algorithm's vectors into the broadcast. Returns whether they are finite in its dtype."""
        vectors = self.query.broadcast_in(self.broadcast)
        for name, vector in vectors.items():
            assert self._algorithm is not None
            with np.errstate(over="ignore"):
                vector[:] = self._algorithm.kept.get(name, 0.0)
        return all(np.isfinite(vector).all() for vector in vectors.values())

    # ---- a round

    def missing_scalar(self, scalars: Mapping[str, float]) -> str | None:
        """Returns the fault of an update that lacks a number which the strategy needs."""
        for name in self.strategy.scalars:
            if not math.isfinite(scalars.get(name, math.nan)):
                return "MISSING_SCALAR"
        return None

    def examine(self, replies: Bytes) -> list[checks.ValueCheck]:
        """Checks the values of one reply in each row. Any thread may call it."""
        update_checks = checks.examine_rows(self.query.update_in(replies), self.query.up, self._max_abs)
        if self._replies is None:
            return update_checks
        # The update's check has the norm, so it stands unless only the further vectors have a fault.
        for index, vector_check in enumerate(checks.examine_rows(replies, self._replies.layout, self.reply_bound)):
            if vector_check.fault and not update_checks[index].fault:
                update_checks[index] = vector_check
        return update_checks

    def examine_arrived(self, reply: Bytes | SpooledUpdate) -> checks.ValueCheck:
        """Checks the values of one reply, in memory or in the spool. Any thread may call it. Raises SpoolError."""
        if isinstance(reply, np.ndarray):
            return self.examine(reply[np.newaxis])[0]
        return examine_spooled(reply, self.query.up, self._max_abs)

    def open(self, start: RoundStart) -> None:
        self._round = start.round
        self.aggregation.open(start)
        self._scalar_sums = dict.fromkeys(self._algorithm.scalar_replies if self._algorithm else (), Fraction())
        if self._replies is not None:
            bound = self.strategy.weight_bound()
            self._replies.reset(weight_bound=bound, trained_bound=self.reply_bound, fine=start.unequal)

    def admit(self, facts: UpdateFacts, rescale: float, examples: int) -> AdmittedUpdate:
        """Asks the strategy how an update enters the sum; see `RoundAggregation.admit`."""
        return self.aggregation.admit(facts, rescale, examples)

    def add(self, accepted: Sequence[Accepted]) -> None:
        """Adds replies to the sums. A single one, as a real server passes it, is also erased from memory."""
        # Fractions are exact, so the order of arrival does not change the sums.
        for name in self._scalar_sums:
            for arrival, admitted in accepted:
                number = Fraction(arrival.event.scalars[SCALAR + name])
                self._scalar_sums[name] += Fraction(admitted.admission.weight) * number
        if self._rebased_segments:
            accepted = [(arrival, self._rebase(arrival, admitted)) for arrival, admitted in accepted]
        if len(accepted) == 1:
            ((arrival, admitted),) = accepted
            if self._replies is not None:
                self._replies.fold(arrival.reply, admitted.admission.weight, wipe=True)
            self.aggregation.fold(self.query.update_in(arrival.reply), admitted)
            return
        rows = self._stack_replies([arrival for arrival, _ in accepted])
        self.aggregation.fold_rows(self.query.update_in(rows), [admitted for _, admitted in accepted])
        if self._replies is not None:
            self._replies.fold_rows(
                rows, np.array([admitted.admission.weight for _, admitted in accepted]), np.ones(len(rows))
            )

    def _stack_replies(self, arrivals: Sequence[Arrival]) -> Bytes:
        """Returns one reply in each row. A whole batch needs no copy."""
        batch = arrivals[0].batch
        if batch is not None and len(batch) == len(arrivals) and all(arrival.batch is batch for arrival in arrivals):
            return batch
        rows = self.query.reply.rows(len(arrivals))
        for index, arrival in enumerate(arrivals):
            rows[index] = arrival.reply
        return rows

    def _rebase(self, arrival: Arrival, admitted: AdmittedUpdate) -> AdmittedUpdate:
        """Rewrites, in place, the parts of an update that depend on the model from which its silo started.

        Floating-point buffers become values, and integers become differences to the newest model. If a stale silo got
        a counter at 100 and sends +30, and the newest model has 120, then its update becomes +10.
        """
        event = arrival.event
        update = self.query.update_in(arrival.reply)
        staleness = self._round - event.round
        rescale = admitted.rescale
        for index, segment in enumerate(self._rebased_segments):
            values = segment.of_update(update)
            newest = segment.of_model(self.model)
            received = self.earlier[event.round - 1][index] if staleness else newest
            if not segment.trained and is_float(values.dtype):
                if not arrival.buffer_values:
                    add_finitely(values, received)
            elif staleness and not segment.trained:
                values += received.astype(np.int64) - newest.astype(np.int64)
            elif staleness and isinstance(self.strategy, RebasingStrategy):
                # Such a strategy weights by staleness itself, so FedBuff's 1/√(1 + staleness) is taken out again.
                undamped = values.astype(np.float64) * (rescale * math.sqrt(1 + staleness))
                offset = 0.0 if event.gradients else received.astype(np.float64) - newest.astype(np.float64)
                values[:] = self.strategy.rebased(undamped, offset, staleness)
                admitted = replace(admitted, rescale=1.0)
        return admitted

    def discard(self) -> None:
        """Deletes the sums of an abandoned attempt, which may consist of a single update."""
        self.aggregation.discard()
        self._scalar_sums = {}
        if self._replies is not None:
            self._replies.clear()

    def advance(self, population: int, in_use: Collection[int]) -> RoundResult:
        """Computes the next model in place. If the result is not finite, the caller has to restore the model.

        Args:
            in_use: The model versions on which silos are still training.
        """
        # The model changes in place, so what `_rebase` will need for stale updates is copied first.
        self.earlier = {version: parts for version, parts in self.earlier.items() if version in in_use}
        if self._round - 1 in in_use:
            self.earlier[self._round - 1] = [segment.of_model(self.model).copy() for segment in self._rebased_segments]
        if self._algorithm is not None:
            self._algorithm.close(self._compute_means(population))
        result = self.aggregation.finish(self.model, self.model, self._masters)
        self.difference = self._difference if result.members else None
        if self.difference is not None:
            finite = model_difference.advance(self.query.down, self.model, self._masters, self.difference)
            result = replace(result, finite=finite and result.finite)
        return replace(result, finite=self._fill_broadcast() and result.finite)

    def _compute_means(self, population: int) -> Total:
        """Returns the weighted means of the round's replies, for the algorithm's server-side logic."""
        query = self.query
        sums = self.aggregation.accumulator
        means = np.split(trained_mean(self._replies), len(query.replies)) if self._replies else []
        replies = {name: mean[: query.size] for name, mean in zip(query.replies, means, strict=True)}
        scalars = {name: float(total / Fraction(sums.weight)) for name, total in self._scalar_sums.items()}
        model = vector_of(query.down, self.model)
        update = trained_mean(sums)
        return Total(
            model=model,
            update=update,
            replies=replies,
            members=sums.members,
            population=population,
            round=self._round,
            tensors=dict(query.tensor_slices),
            scalars=scalars,
        )


def master_dtype(dtype: str) -> np.dtype[Any]:
    return np.dtype("float32" if dtype in HALVES else dtype)


def add_finitely(differences: NDArray[Any], received: NDArray[Any]) -> None:
    """Adds ``received`` in place. A component that overflows, as no honest silo's does, counts as unchanged."""
    with np.errstate(over="ignore"):
        differences += received
    np.copyto(differences, received, where=~np.isfinite(differences))
