"""FedAvg, federated averaging (McMahan 2017, arXiv 1602.05629): x += η Σ p_k D_k, where D_k is the update of silo k.

x is the model, η the server learning rate, and p_k the silo's weight. FedProx (Li 2020, arXiv 1812.06127) is the same
at the server.
"""

from collections.abc import Mapping

from umbel.aggregation.strategy import Admission, Aggregate, Floats, RoundStart, Strategy, UpdateFacts


class FedAvg(Strategy):
    """The strategy that adds the weighted mean of the updates to the model.

    With the weighting Examples, p_k = n_k / Σ n. With Uniform, p_k = 1 / m for m updates.
    """

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        super().__init__(parameters, weighting)
        self.rate = self.parameters["serverLearningRate"]
        self._bound = 1.0  # the sum of the weights if every invited member sends an update

    def configure(self, start: RoundStart) -> None:
        self._bound = float(start.members if self.uniform else start.examples)

    def weight_bound(self) -> float:
        return self._bound

    def admit(self, facts: UpdateFacts) -> Admission:
        return Admission(self.weight_of(facts))

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        if self.rate != 1.0:
            mean *= self.rate
        return mean
