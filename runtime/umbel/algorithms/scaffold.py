"""SCAFFOLD (Karimireddy 2020, arXiv 1910.06378) corrects the drift of clients whose data differ.

Each client k has a control c_k, and the server has the mean c of all controls. A client adds c − c_k to each of its
gradients: y ← y − lr·(g − c_k + c). After K steps from the model x:

    c_k ← c_k − c + (x − y)/(K·lr)         (option II of the paper)
    x   ← x + η·mean(y − x)
    c   ← c + (|S|/N)·mean of the changes of c_k, over the |S| updates of the round and N clients in all

K is the number of steps that were done. The clients must take plain gradient steps with the learning rate lr. With
momentum, for instance, the controls are too large.

A client that does not train a tensor leaves it as it is, and its c_k there is 0, its gradient. So the tensor reaches
the optimum of the other clients, and does not move if none of them trains it.
"""

from collections.abc import Mapping

import numpy as np

from umbel.aggregation.strategy import Floats
from umbel.algorithms.algorithm import Algorithm, Silo, Total


class Scaffold(Algorithm):
    """The algorithm SCAFFOLD, with a control variate at the server and one in each silo."""

    broadcasts = ("control",)
    replies = ("change",)
    needs_steps = True
    plain_rate = "clientLearningRate"

    def train(self, silo: Silo) -> Mapping[str, Floats]:
        server_control = silo.received["control"]
        client_control = silo.get("control")
        fit = silo.fit(correction=server_control - client_control)
        # A client that returns a gradient has made one step at the server's rate.
        rate = np.where(fit.gradients, self.rate, self.parameters["clientLearningRate"])
        # The change of c_k is −c + (x − y)/(K·lr), or takes c_k to 0 where the client does not train.
        change = np.where(fit.untrained, -client_control, -server_control - fit.change / (fit.steps * rate))
        silo.keep("control", client_control + change)
        return {"change": change}

    def aggregate(self, total: Total) -> Floats:
        """Updates the server's control variate, and then aggregates as usual.

        The sum of the controls is kept, so that their mean stays right when silos are added.
        """
        self.kept["sum"] = self.kept.get("sum", 0.0) + total.members * total.replies["change"]
        self.kept["control"] = self.kept["sum"] / total.population
        return super().aggregate(total)

    def reply_bound(self, max_abs: float) -> float:
        return 2 * max_abs / min(1.0, self.parameters["clientLearningRate"])
