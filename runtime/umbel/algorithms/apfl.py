"""APFL (Deng 2020, arXiv 2003.13461) mixes a model of each client's own with the common one.

A client uses v̄ = α·v + (1 − α)·w, where w is its copy of the common model, v its own model, and α its own share. w is
trained as by FedAvg. For each step of w, the client makes a step from v̄ too. If that changes v̄ by d, then

    v ← v + α·d,    α ← α + ⟨d, v − w⟩, kept between 0 and 1.

The steps of w come first, and are recorded. If they cannot be, the K steps from v̄ count as one, and α changes by a
K-th of the above.

A client keeps and evaluates v̄ as its training has left it. Over many local steps w adapts to the client faster than v
does, so α often falls to 0. A mixture with the next global model in place of w would then be that model itself.
"""

import numpy as np

from umbel.aggregation.strategy import Floats
from umbel.algorithms.algorithm import Algorithm, Silo


class Apfl(Algorithm):
    """The algorithm APFL.

    Until a client has trained, its own model is the newest global one.
    """

    trainings = 2
    needs_steps = True
    records = True

    def train(self, silo: Silo) -> None:
        fit = silo.fit(record=True)
        paths = fit.paths
        local = silo.get("own", silo.model)  # v
        alpha = silo.get("alpha", self.parameters["alpha"])
        common = np.broadcast_to(silo.model, local.shape).copy()  # w, as its recorded steps are replayed
        replayed = [0] * len(local)  # the number of these steps, for each client

        def adapt(row: int, change: Floats, steps: float = 1.0) -> None:
            """Updates v and α of one client, whose mixture has moved by ``change``."""
            slope = (change * (local[row] - common[row])).sum()
            local[row] += alpha[row] * change
            alpha[row] = np.clip(alpha[row] + slope / steps, 0.0, 1.0)

        def after_step(row: int, change: Floats) -> Floats | None:
            """Moves w one recorded step on, and returns the mixture from which the next step starts."""
            if replayed[row] == len(paths[row]):
                return None
            adapt(row, change)
            common[row] = paths[row][replayed[row]]
            replayed[row] += 1
            return np.asarray(alpha[row] * local[row] + (1 - alpha[row]) * common[row])

        rest = silo.fit_personal(self._mixture(silo, silo.model), after_step=after_step if any(paths) else None)
        # The steps that had no recorded partner count as one.
        for row, change in enumerate(rest.change):
            adapt(row, change, max(rest.steps[row, 0] - replayed[row], 1.0))
        silo.keep("own", local)
        silo.keep("alpha", alpha)
        silo.keep("mixture", self._mixture(silo, silo.model + fit.change))

    def personal(self, silo: Silo) -> Floats:
        return silo.get("mixture", self._mixture(silo, silo.model))

    def _mixture(self, silo: Silo, common: Floats) -> Floats:
        alpha = silo.get("alpha", self.parameters["alpha"])
        return alpha * silo.get("own", silo.model) + (1 - alpha) * common
