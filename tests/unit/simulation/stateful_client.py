"""A virtual client that keeps state."""

ALL = {"population": 12}  # each client trains in every round


def client(fit: str, count: str = "pass", loss: str = "1.0") -> str:
    """Returns the code of a client that adds the `step` of ``fit`` to its model."""
    return f"""
import numpy as np
import umbel

class Stepping(umbel.Client):
    def initial(self, ctx):
        return dict(w=np.zeros(1, np.float32))
    def num_examples(self, ctx):
        {count}
        return 10
    def fit(self, parameters, ctx):
        {fit}
        return umbel.Update(dict(w=parameters["w"] + step))
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(10, dict(loss={loss}))

app = Stepping()
"""
