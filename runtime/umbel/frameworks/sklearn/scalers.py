"""Gives the scalers of a pipeline the scale of the pooled data.

While a silo trains, a scaler's `fit` only collects `statistics`. In the first round the scaler uses the silo's own.
From the second on, it uses those that the silos have sent, which are the same everywhere.

They are sent as one more buffer of the model. Its row 0 counts the rounds, and ``buffer[1:]`` has the statistics.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np

from umbel.common.contracts import failure_codes
from umbel.frameworks.sklearn.fitted_state import FREEZE_REMEDY, iter_scaler_arrays, list_steps
from umbel.frameworks.sklearn.statistics import Floats, Moments, StoredRange, statistics_for
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark
from umbel.tensors.layout import matches

BUFFER = "pooled_statistics_"  # the name in the model, after that of the step
COLLECTED = "_umbel_statistics"  # the attribute of a scaler that collects them
NOT_POOLED = "or write federate(…, pool_scalers=False) to combine the silos' own values like any other buffer"


def create_buffers(model: Any) -> dict[str, Floats]:
    """Returns the empty statistics of each scaler that can be pooled, by their names in the model."""
    return {
        prefix + BUFFER: np.zeros((1 + statistics.num_rows, step.n_features_in_))
        for prefix, step, statistics in _poolable_steps(model)
    }


def prepare_for_prediction(model: Any, parameters: Mapping[str, Any]) -> None:
    """Corrects the scalers of a model that was loaded for predictions.

    From the second round on, their arrays are those with which the weights were trained. After the first, they are only
    the means of the silos' own.
    """
    for prefix, step, statistics in _poolable_steps(model):
        buffer = parameters.get(prefix + BUFFER)
        if buffer is not None and _rounds_seen(buffer) == 1:
            _set_scale(step, statistics, buffer[1:])


def check_poolable(model: Any, ctx: Context) -> None:
    """Checks that each preprocessing step of a loaded model can learn the values of the pooled data.

    Raises:
        Unsupported: A step is about to learn values that cannot be pooled.
    """
    for prefix, step in list_steps(model)[:-1]:
        arrays = dict(iter_scaler_arrays(step))
        private = any(matches(prefix + name, call_of(ctx).local_parameters) for name in arrays)
        already_set = any(np.any(array) for array in arrays.values())
        if not arrays or private or already_set or getattr(step, "strategy", "") == "constant":
            continue
        statistics = statistics_for(step)
        remedy = FREEZE_REMEDY
        if statistics is None:
            fault = "cannot get the values of the pooled data, since they cannot be computed from sums"
            remedy = f"use StandardScaler or an imputer of means, or {remedy}"
        elif isinstance(statistics, StoredRange):
            fault = "would reveal the values of single examples, which are the pooled data's extremes"
            remedy = f"use StandardScaler, or {remedy}"
        elif call_of(ctx).single_updates:
            fault = (
                f"cannot get the values of the pooled data under {ctx.strategy}, which does not average over all silos"
            )
        else:
            continue
        raise Unsupported(f"{type(step).__name__} {fault}; {remedy}, {NOT_POOLED}")


def prepare_for_training(model: Any, parameters: Mapping[str, Any], private: Sequence[str], round_: int) -> None:
    """Makes the scalers of a loaded model collect statistics.

    A scale that has no statistics is left alone: it is private, or was given with the initial model.

    Args:
        private: Patterns for the parameter names that stay in the silo.
    """
    for prefix, step, statistics in _poolable_steps(model):
        received = parameters.get(prefix + BUFFER)
        arrays = dict(iter_scaler_arrays(step))
        if received is None or any(matches(prefix + name, private) for name in arrays):
            continue
        if _rounds_seen(received):
            _set_scale(step, statistics, received[1:])
        elif any(np.any(array) for array in arrays.values()):
            continue
        if _is_inherited(received, round_) or isinstance(statistics, StoredRange):
            continue
        setattr(step, COLLECTED, statistics)
        step.fit = partial(_collect, step, bool(_rounds_seen(received)))
        step.partial_fit = step.fit
        step.fit_transform = partial(_collect_and_transform, step)


def compute_contributions(
    model: Any, parameters: Mapping[str, Any], round_: int, silo_state: dict[str, Any], factor: float
) -> dict[str, Floats]:
    """Returns the statistics that a silo sends after its training, by their names in the model.

    Args:
        silo_state: Stores each scaler's latest statistics, which also count in later rounds in which ``train`` does not
            fit that scaler.
        factor: See ``Statistics.contribution``.
    """
    buffers = {name: array for name, array in parameters.items() if name.endswith(f".{BUFFER}")}
    buffers |= {name: np.zeros_like(array) for name, array in buffers.items() if _is_inherited(array, round_)}
    for position, (prefix, step, _) in enumerate(_poolable_steps(model)):
        name = prefix + BUFFER
        statistics: Moments | None = getattr(step, COLLECTED, None)
        if statistics is not None and statistics.examples:
            silo_state[name] = statistics.summarize()
        if statistics is not None and name in silo_state:
            received = buffers[name]
            rounds = _rounds_seen(received)
            # In round 1, a scaler behind an imputer sees gaps filled with the silo's own means, so that round is
            # dropped from its running mean. Each step in front of it costs one such round.
            valid_rounds = max(0, rounds - position)
            rows = statistics.contribution(silo_state[name], received[1:], valid_rounds, factor)
            buffers[name] = np.vstack([np.full(rows.shape[1], rounds + 1.0), rows])
    return buffers


def record_round(model: Any, parameters: Mapping[str, Any], round_: int, silo_state: dict[str, Any]) -> list[Remark]:
    """Records that the silo trains in this round. Returns a notice for each running mean of which it missed a round."""
    remarks = []
    for prefix, step, _ in _poolable_steps(model):
        name = prefix + BUFFER
        if COLLECTED not in vars(step):
            continue
        was_in_last_round = name in silo_state and silo_state.get(f"{name}/round", round_ - 1) == round_ - 1
        if _rounds_seen(parameters[name]) and not was_in_last_round:
            text = (
                f"{type(step).__name__} weights the silos by how often they send statistics, and this silo has not "
                "sent them exactly once per round, so its values can be far from the pooled data's"
            )
            remarks.append(Remark(f"{prefix} uneven", f"{text}; {FREEZE_REMEDY}"))
        silo_state[f"{name}/round"] = np.array(round_)
    return remarks


def report_unpooled(model: Any, received: Mapping[str, Any], private: Sequence[str]) -> Iterator[Remark]:
    """Yields a failure for each step of a trained model whose arrays would be only the mean of the silos' own."""
    for prefix, step in list_steps(model)[:-1]:
        shared = {prefix + name: it for name, it in iter_scaler_arrays(step) if not matches(prefix + name, private)}
        if all(np.array_equal(array, received.get(name, array), equal_nan=True) for name, array in shared.items()):
            continue
        if COLLECTED in vars(step) or getattr(step, "strategy", "") == "constant":
            continue
        if prefix + BUFFER in received and _rounds_seen(received[prefix + BUFFER]):  # its scale was set from these
            continue
        remedy = "train the pipeline that is passed to `train`" if statistics_for(step) else FREEZE_REMEDY
        yield Remark(f"{prefix} mean", f"{type(step).__name__}; {remedy}", failure_codes.STATISTICS_NOT_POOLED)


def _poolable_steps(model: Any) -> Iterator[tuple[str, Any, Moments | StoredRange]]:
    """Yields the prefix of the names, the step, and new statistics for it."""
    for prefix, step in list_steps(model)[:-1]:
        statistics = statistics_for(step)
        if statistics is not None:
            yield prefix, step, statistics


def _rounds_seen(buffer: Floats) -> int:
    return round(float(buffer[0, 0]))


def _is_inherited(buffer: Floats, round_: int) -> bool:
    """Whether the statistics are from more rounds than this job has had, and so came with its initial model. The silos
    then keep that model's scale, and clear the statistics, so that it is left alone in later rounds too."""
    return 0 < round_ <= _rounds_seen(buffer)


def _set_scale(step: Any, statistics: Moments | StoredRange, rows: Floats) -> None:
    arrays = statistics.compute_scale(step, rows)
    for name, array in list(iter_scaler_arrays(step)):
        setattr(step, name, arrays[name].astype(array.dtype))


def _collect(step: Any, has_pooled_scale: bool, inputs: Any, y: Any = None, **options: Any) -> Any:
    """Stands in for a scaler's `fit`. Until there is a pooled scale, it sets that of the silo's inputs so far."""
    statistics: Moments = getattr(step, COLLECTED)
    statistics.observe(inputs, **options)
    if not has_pooled_scale:
        empty_rows = np.zeros((statistics.num_rows, step.n_features_in_))
        _set_scale(step, statistics, statistics.contribution(statistics.summarize(), empty_rows, rounds=0))
    return step


def _collect_and_transform(step: Any, inputs: Any, y: Any = None, **options: Any) -> Any:
    return step.fit(inputs, **options).transform(inputs)
