"""A client whose numbers are those of real evaluation code: large, undefined, in percent, under another name."""

import numpy as np

import umbel
from umbel.tensors.layout import Array


class Measuring(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, object]:
        return {"weight": np.zeros(2, np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 100

    def fit(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Update:
        return umbel.Update({"weight": parameters["weight"] + 1})

    def evaluate(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Evaluation:
        squared = 4000 * abs(2 - float(parameters["weight"][0])) + 500  # best after the second round
        found = {"loss": np.array([squared]), "accuracy": 83.0, "MAE": 12.0, "f1": None}
        return umbel.Evaluation(50, found)  # type: ignore[arg-type]  # as people do


app = Measuring()
