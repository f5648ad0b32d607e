"""Turns arrays into Flower's messages, and its replies into arrays and numbers.

Flower has two styles: the message API (``@app.train``), and the legacy one (``client_fn``), whose records have fixed
names and whose arrays have only positions.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from umbel.frameworks.flower.library import FlowerError, flwr
from umbel.sdk.api import ReturnError
from umbel.sdk.reported_metrics import as_count
from umbel.tensors.layout import Array

TRAIN = "train"
EVALUATE = "evaluate"
GET_PARAMETERS = "get_parameters"
LEGACY_PREFIX = {TRAIN: "fit", EVALUATE: "evaluate", GET_PARAMETERS: "getparameters"}
LOSS = {TRAIN: "train_loss", EVALUATE: "eval_loss"}  # as Flower's templates call it

Arrays = dict[str, Array]


class FlowerReply(NamedTuple):
    """A Flower app's reply to a request to train or to evaluate."""

    arrays: Arrays
    weight: int
    metrics: dict[str, float]


@dataclass(frozen=True)
class MessageStyle:
    """The names that an app gives to the parts of a message. The keys are those of Flower's message API."""

    legacy: bool
    arrays_key: str = "arrays"
    config_key: str = "config"
    weight_key: str = "num-examples"

    def build_content(self, kind: str, arrays: Arrays, config: Mapping[str, Any]) -> Any:
        arrays_key = self.arrays_key
        config_key = self.config_key
        if self.legacy:  # the records are named after Flower's classes, such as FitIns and FitRes
            arrays_key = f"{LEGACY_PREFIX[kind]}ins.parameters"
            config_key = f"{LEGACY_PREFIX[kind]}ins.config"
        app = flwr().app
        return app.RecordDict({arrays_key: to_record(arrays), config_key: app.ConfigRecord(dict(config))})

    def parse_reply(self, kind: str, message: Any) -> FlowerReply:
        """Extracts the arrays, the weight and the numeric metrics from a Flower reply.

        Raises:
            ReturnError: The reply is malformed, or reports an error.
            FlowerError: The app does not handle this kind of message.
        """
        if not isinstance(message, flwr().app.Message):
            raise ReturnError(f"the Flower app's {kind} returned {type(message).__name__}; return a Message")
        if message.has_error():
            raise ReturnError(f"the Flower app's {kind} replied with an error: {message.error.reason}")
        content = message.content
        values: dict[str, Any] = {}
        for record in content.metric_records.values():
            values.update(record.items())
        if self.legacy:
            values = {**_read_legacy_metrics(kind, content), **values}
        arrays = {} if kind == EVALUATE else _read_arrays(kind, content)
        if kind == GET_PARAMETERS:
            return FlowerReply(arrays, weight=0, metrics={})
        key = "num_examples" if self.legacy else self.weight_key
        reported = values.pop(key, None)
        weight = as_count(reported) or 0
        if weight < 1:
            raise ReturnError(f"the Flower app's {kind} replied with {key} = {reported!r}; return a positive integer")
        if "loss" not in values and LOSS[kind] in values:
            values["loss"] = values.pop(LOSS[kind])
        # Flower's metrics may also be lists or texts.
        numbers = {name: value for name, value in values.items() if isinstance(value, int | float)}
        return FlowerReply(arrays, weight, numbers)


def _read_legacy_metrics(kind: str, content: Any) -> dict[str, Any]:
    status = content[f"{LEGACY_PREFIX[kind]}res.status"]
    if status["code"]:
        raise FlowerError(f"the Flower app cannot {kind}: {status['message']}")
    return dict(content.get(f"{LEGACY_PREFIX[kind]}res.metrics", {}))


def _read_arrays(kind: str, content: Any) -> Arrays:
    records = list(content.array_records.values())
    if len(records) != 1:
        raise ReturnError(
            f"the Flower app's {kind} replied with {len(records)} ArrayRecords; send exactly one ArrayRecord, "
            "containing the model"
        )
    return from_record(records[0])


def to_record(arrays: Arrays) -> Any:
    return flwr().app.ArrayRecord({name: flwr().app.Array(np.asarray(array)) for name, array in arrays.items()})


def from_record(record: Any) -> Arrays:
    # The legacy style has a placeholder without data for an empty list.
    return {name: array.numpy() for name, array in record.items() if array.data}


def name_by_index(arrays: Iterable[Array]) -> Arrays:
    return {str(index): array for index, array in enumerate(arrays)}
