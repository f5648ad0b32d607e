"""Ditto (Li 2021, arXiv 2012.04221) trains a model of its own for each client, which stays near the common one.

The common model x is trained as by FedAvg. In the same round, each client also trains its own model v:

    v ← v − lr·(∇F_k(v) + λ·(v − x))

The clients evaluate their own models. With λ = 0 they train alone; the larger λ is, the closer they stay to x.
"""

from umbel.aggregation.strategy import Floats
from umbel.algorithms.algorithm import Algorithm, Silo


class Ditto(Algorithm):
    """The algorithm Ditto.

    Until a client has trained, its own model is the newest global one.
    """

    trainings = 2

    def train(self, silo: Silo) -> None:
        silo.fit()
        personal = self.personal(silo)
        silo.keep("own", personal + silo.fit_personal(personal, mu=self.parameters["lambda"]).change)

    def personal(self, silo: Silo) -> Floats:
        return silo.get("own", silo.model)
