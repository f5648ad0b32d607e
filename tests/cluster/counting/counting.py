"""A client without data, whose model shows which job has trained how many rounds."""

import threading
import time

import numpy as np

import umbel


class Counting(umbel.Client):
    """Adds the config's ``step`` to ``sum`` in each round, and never finishes the round ``hangsInRound``.

    ``private`` counts the rounds that this silo has trained. ``shown`` copies that count into the shared model.
    """

    def initial(self, ctx):
        return {name: np.zeros(1, np.float32) for name in ("sum", "private", "shown")}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        if ctx.round == ctx.config.get("hangsInRound"):
            threading.Event().wait()
        time.sleep(1)  # so that an endless job takes little CPU time
        parameters["sum"] += ctx.config["step"]
        parameters["private"] += 1
        parameters["shown"][:] = parameters["private"]
        return umbel.Update(parameters)


app = Counting()
