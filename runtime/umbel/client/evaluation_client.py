"""Completes a client that has no `fit`, and so can only run in an evaluation job."""

from collections.abc import Mapping
from typing import Any

from umbel.sdk.api import Client, Evaluation, ReturnError
from umbel.sdk.context import Context
from umbel.tensors.layout import Array
from umbel.tensors.placeholder import is_placeholder, make_placeholder


def defines(app: Client, method: str) -> bool:
    return getattr(type(app), method) is not getattr(Client, method)


class EvaluationClient(Client):
    """Supplies `initial` and `num_examples` where the user's client lacks them."""

    def __init__(self, app: Client) -> None:
        self.app = app
        self._evaluations: dict[str, Evaluation] = {}  # by silo

    def initial(self, ctx: Context) -> Mapping[str, Any]:
        return self.app.initial(ctx) if defines(self.app, "initial") else make_placeholder()

    def num_examples(self, ctx: Context) -> int:
        """Returns the client's count. Without one it evaluates now, since a silo declares its count when it joins."""
        if defines(self.app, "num_examples"):
            return self.app.num_examples(ctx)
        if ctx.silo not in self._evaluations:
            evaluation = self.app.evaluate({}, ctx)
            if not isinstance(evaluation, Evaluation):
                name = type(evaluation).__name__
                raise ReturnError(f"`evaluate` returned {name}; return umbel.Evaluation(num_examples, metrics)")
            self._evaluations[ctx.silo] = evaluation
        return self._evaluations[ctx.silo].num_examples

    def evaluate(self, parameters: dict[str, Array], ctx: Context) -> Evaluation:
        if not is_placeholder(parameters):
            return self.app.evaluate(parameters, ctx)
        return self._evaluations.get(ctx.silo) or self.app.evaluate({}, ctx)

    def finished(self, parameters: dict[str, Array], ctx: Context) -> None:
        self.app.finished({} if is_placeholder(parameters) else parameters, ctx)
