"""FedDyn (Acar 2021, arXiv 2111.04263): an algorithm with state at the server and in each silo.

Silo k minimizes F_k(w) − ⟨g_k, w⟩ + (α/2)·‖w − x‖², where x is the global model. The linear term is adjusted each round
until the silos' own optima coincide with the global one, however much their data differ. It is −α times the sum of
the silo's changes so far.
"""

import umbel


class FedDyn(umbel.Algorithm):
    defaults = {"alpha": 0.01}  # noqa: RUF012
    forces = {"strategy.weighting": "Uniform", "rounds.partialUpdates": "AsIs"}  # noqa: RUF012
    replies = ("change",)

    def train(self, silo):  # in each silo
        alpha, changes = self.parameters["alpha"], silo.get("changes")
        fit = silo.fit(correction=alpha * changes, mu=alpha)
        silo.keep("changes", changes + fit.change)
        return {"change": fit.change}

    def aggregate(self, total):  # at the server
        self.kept["sum"] = self.kept.get("sum", 0.0) + total.members * total.replies["change"]
        return self.rate * total.update + self.kept["sum"] / total.population
