"""The client of manifests/evaluation.yaml: a fixed risk model, tested on 60 made-up patients in each silo."""

import numpy as np

import umbel
from umbel import metrics


class App(umbel.Client):
    def initial(self, ctx):
        return {"slope": np.full(1, 2.0, np.float32)}

    def num_examples(self, ctx):
        return 60

    def fit(self, parameters, ctx):
        raise AssertionError("a test silo does not train")

    def evaluate(self, parameters, ctx):
        patients = np.arange(60) * ord(ctx.silo[-1])
        marker = np.sin(patients)
        ill = (marker + np.cos(7 * patients) > 0).astype(int)
        risk = 1 / (1 + np.exp(-parameters["slope"] * marker))
        return umbel.Evaluation(60, {"auc": metrics.auc(ill, risk), "error": metrics.mean(abs(ill - risk))})


app = App()
