"""The interface between a user's training code and Umbel: `Client`, `Update`, `Evaluation` and `buffer`.

This is all that Umbel knows about a model: NumPy arrays by name, and an object that can train and evaluate them. The
adapters for PyTorch and the other frameworks are subclasses of `Client` too. So the server, the strategies and the
privacy mechanisms never import a framework, and the same client runs in a simulation, under `umbel run` and in a pod.

Umbel promises a client that its methods are called one after the other, that it may change the arrays which it gets,
and that the text of its exceptions stays in the silo. In return, a client gives back the whole model in the shapes that
it received. Umbel computes the difference, checks it, and applies compression, clipping and secure aggregation.

These names are released, and every client imports this module. So it stays compatible, and imports little.
"""

from __future__ import annotations  # so that `inspect.signature` needs no name that is imported only for typing

from abc import ABC
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from umbel.common.contracts.failure_codes import FailureCode
from umbel.errors import FieldError, UmbelError
from umbel.sdk.errors import ReturnError as ReturnError
from umbel.tensors.layout import Array

if TYPE_CHECKING:
    from umbel.sdk.context import Context

Parameters = Mapping[str, Any]  # by name; anything that numpy can read as an array


class Unsupported(FieldError):
    """The error that a client raises if it cannot do what a task asks for. The round goes on without this silo.

    Example:
        A client that has no `evaluate` of its own raises it:

        >>> class TrainsOnly(umbel.Client):
        ...     def num_examples(self, ctx):
        ...         return 100
        ...     def fit(self, parameters, ctx):
        ...         return umbel.Update(parameters)
        >>> try:
        ...     TrainsOnly().evaluate({}, umbel.Context())
        ... except umbel.Unsupported as error:
        ...     print(error)
        this client has no `evaluate`; implement it, or set spec.evaluation.everyRounds to 0
    """


class Unsuitable(Unsupported):
    """The error for code that is incompatible with the job, whatever a silo's data. It ends a simulation at once."""


class WrongResult(Unsuitable):
    """The error for code whose model or metrics would differ from what it asks for. It fails the job.

    Args:
        code: All that leaves the silo.
        detail: What only the silo's log and a local console show, such as the name of a tensor.
    """

    def __init__(self, code: FailureCode, detail: str = "") -> None:
        super().__init__(f"{code.text}{f' ({detail})' if detail else ''}; {code.remedy}")
        self.code = code

    def __reduce__(self) -> tuple[Any, ...]:
        return WrongResult, (self.code,), {"args": self.args}


class ScriptFailed(Unsupported):
    """The error for a job's script that has ended with an error. The text has the script's line."""


class FailedAfterLoop(ScriptFailed):
    """The error for a script that has failed in the code that follows its training."""


class Done(UmbelError):
    """The answer of a script that has ended, or that does not validate the task's model. It is no failure.

    Args:
        cut_short: The job's end has ended the script's loop.
    """

    def __init__(self, text: str = "", *, cut_short: bool = False) -> None:
        super().__init__(text)
        self.cut_short = cut_short


class DoneAfterLateReport(Done):
    """The answer of a script that has ended, and has called `report` after its loop without a closing round."""


@dataclass(frozen=True, slots=True)
class Buffer:
    """An array of the model that is not trained, such as BatchNorm statistics or a counter. `umbel.buffer` makes one.

    Buffers are averaged over the silos. They are never scaled, and no strategy is applied to them.

    Attributes:
        array: The buffer's values.

    Example:
        >>> model = {"weight": np.zeros(3), "running_mean": umbel.buffer(np.zeros(3))}
        >>> [name for name, value in model.items() if isinstance(value, umbel.Buffer)]
        ['running_mean']
    """

    array: Any


@dataclass(frozen=True, slots=True)
class Frozen:
    """An array of the model that no silo trains. It is never sent: each silo makes its own with `initial`.

    Attributes:
        digest: That of the values, if it is known already. The array then has to give only the type and the shape.
    """

    array: Any
    digest: str = ""


class Tensors(dict[str, Any]):
    """An adapter's initial model, as arrays by name.

    Attributes:
        tied: The groups of names that stand for one tensor each.
        addresses: The memory address at which the framework keeps each tensor's values.
        settings: Those with which the model was built, as JSON; empty if its library saves none.
    """

    tied: Sequence[Sequence[str]] = ()
    addresses: Mapping[str, int]
    settings = ""


def buffer(array: Any) -> Buffer:
    """Marks an array that `Client.initial` returns as one that is not trained.

    Args:
        array: The first values. The other methods of the client get and return them as a plain array.

    Example:
        >>> model = {"weight": np.zeros(3), "running_variance": umbel.buffer(np.ones(3))}
        >>> model["running_variance"].array.tolist()
        [1.0, 1.0, 1.0]
    """
    return Buffer(array)


@dataclass(frozen=True, slots=True)
class Update:
    """The result of `Client.fit`: the trained model and its metrics.

    Attributes:
        parameters: The whole model after training, by name, in the shapes that were received. Other float types are
            cast. Tensors of ``spec.model.localParameters`` may be included; they stay in the silo.
        metrics: Numbers by name. Only ``loss`` and the means in ``spec.metrics`` are sent.
        gradients: Whether ``parameters`` holds gradients instead of weights. `from_gradients` sets it.

    Example:
        >>> received, gradient = np.array([1.0, 1.0]), np.array([2.0, -2.0])
        >>> update = umbel.Update({"weight": received - 0.25 * gradient}, {"loss": 0.7})
        >>> update.parameters["weight"].tolist()
        [0.5, 1.5]
    """

    parameters: Parameters
    metrics: Mapping[str, float] = field(default_factory=dict)
    gradients: bool = False

    @classmethod
    def from_gradients(cls, gradients: Parameters, metrics: Mapping[str, float] | None = None) -> Update:
        """Makes an update from the gradient at the received model, instead of from a trained model.

        The negative gradient is sent, and the server's ``serverLearningRate`` is the step size.

        Args:
            gradients: The gradient of every trained tensor, by name. For a buffer, give its new value; a buffer that is
                missing keeps its value.
            metrics: Numbers by name, as in any update.
        """
        return cls(gradients, metrics or {}, gradients=True)


@dataclass(frozen=True, slots=True)
class Evaluation:
    """The result of `Client.evaluate`: the metrics of a model on one silo's held-out examples.

    Attributes:
        num_examples: The number of examples that were evaluated, at least 1. It is the silo's weight in each mean.
        metrics: Means over these examples, or results of `umbel.metrics`, by name.

    Example:
        >>> labels, predictions = np.array([0, 1, 1, 0]), np.array([0, 1, 0, 0])
        >>> umbel.Evaluation(len(labels), {"accuracy": float(np.mean(labels == predictions))})
        Evaluation(num_examples=4, metrics={'accuracy': 0.75})
    """

    num_examples: int
    metrics: Mapping[str, float]


class Client(ABC):  # noqa: B024  (the loader checks which methods a subclass has)
    """The base class for a silo's training code. Subclass it if no ``federate`` function fits your framework.

    A subclass needs `num_examples` and `fit`. Name an instance as ``module:object`` in ``spec.app.client``. For an
    evaluation job, `evaluate` alone is enough: it then gets no parameters, and loads the models under test itself.

    All calls come from one thread of one process, one after the other. A method may change the parameters that it gets
    until it returns. If it raises, the traceback stays in the silo's log, and the server only learns that the silo
    declined.

    Example:
        ```python
        # client.py
        import numpy as np
        import umbel

        VALUES = {"silo-1": np.full(20, 1.0), "silo-2": np.full(20, 2.0), "silo-3": np.full(40, 4.5)}

        class Mean(umbel.Client):
            def initial(self, ctx):
                return {"mean": np.zeros(1)}

            def num_examples(self, ctx):
                return len(VALUES[ctx.silo])

            def fit(self, parameters, ctx):
                gradient = parameters["mean"] - VALUES[ctx.silo].mean()
                return umbel.Update({"mean": parameters["mean"] - ctx.config.get("rate", 1.0) * gradient})

            def evaluate(self, parameters, ctx):
                errors = VALUES[ctx.silo] - parameters["mean"]
                return umbel.Evaluation(len(errors), {"loss": np.mean(errors**2)})

        app = Mean()
        ```

        >>> run = umbel.simulate(umbel.Job("client:app", rounds=1), quiet=True)
        >>> run.model["mean"].tolist()  # the mean of all 80 values
        [3.0]
    """

    def initial(self, ctx: Context) -> Mapping[str, Any]:
        """Returns the first model as arrays by name. Mark those that are not trained with `umbel.buffer`.

        Args:
            ctx: The job. This method runs at the server, where there is no silo and no data.
        """
        raise Unsupported("this client has no `initial`; implement it, or set spec.model.initial to a checkpoint")

    def num_examples(self, ctx: Context) -> int:
        """Returns the number of this silo's training examples, at least 1. It is the silo's weight in the average.

        It is called at the start and after each training. In a test silo, where ``ctx.role`` is ``Evaluate``, return
        the number of held-out examples.

        Args:
            ctx: The job, the round and the silo.
        """
        raise Unsupported("this client has no `num_examples`; implement it to return the silo's number of examples")

    def fit(self, parameters: dict[str, Array], ctx: Context) -> Update:
        """Trains the model on this silo's data.

        It has to return soon after ``ctx.should_stop`` becomes true. A loop over `Context.steps` does so.

        Args:
            parameters: The model to start from, as arrays by name.
            ctx: The job, the round and the silo.
        """
        raise Unsupported("this client has no `fit`; implement it, or set role: Evaluate on every silo")

    def evaluate(self, parameters: dict[str, Array], ctx: Context) -> Evaluation:
        """Measures a model on this silo's held-out examples.

        Args:
            parameters: The model to measure, as arrays by name.
            ctx: The job, the round and the silo.
        """
        raise Unsupported("this client has no `evaluate`; implement it, or set spec.evaluation.everyRounds to 0")

    def training_loss(self, parameters: dict[str, Array], ctx: Context) -> float:
        """Returns the mean loss over this silo's training examples. Only q-FedAvg needs it, and calls it before `fit`.

        Args:
            parameters: The model that this silo has received, as arrays by name.
            ctx: The job, the round and the silo.
        """
        raise Unsupported("the strategy asks for `training_loss`, which this client does not implement")

    def finished(self, parameters: dict[str, Array], ctx: Context) -> None:  # noqa: B027  (optional, not abstract)
        """Is called when the job is complete, for example to save the silo's own model.

        Args:
            parameters: The final model, including the silo's private parameters.
            ctx: The job and the silo.
        """
