"""A client without data of its own that misbehaves in the silo which the job's configuration names."""

import os
import threading
import time

import numpy as np

import umbel

STEPS, PAUSE = 10, 0.1  # a round takes a second and next to no CPU time, so that a job can go on beside other tests
EXIT = 7
TOO_MANY_BYTES = 2**30  # bytes; above the memory limit of any pod here


class Troubled(umbel.Client):
    """config: ``hangs``, the silo whose `fit` never returns; ``slow``, the one whose `fit` goes on until WrapUp;
    ``exits``, the one whose process ends before it has joined; ``greedy``, the one that takes too much memory in round
    ``greedyRound``; ``fails``, the one that raises in round ``failsRound``, or in all. Every `fit` takes ``steps``
    steps. ``pause`` and ``work`` are each step's seconds of sleep and of CPU time. ``width``: the number of weights.

    ``head.rounds`` counts the rounds that a silo has trained in: as a private parameter, in that silo alone.
    """

    def initial(self, ctx):
        body = np.zeros(ctx.config.get("width", 64), np.float32)
        return {"body.weight": body, "head.rounds": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        if ctx.config.get("exits") == ctx.silo:
            os._exit(EXIT)
        return 20

    def fit(self, parameters, ctx):
        if ctx.config.get("hangs") == ctx.silo:
            threading.Event().wait()
        if ctx.config.get("greedy") == ctx.silo and ctx.config["greedyRound"] == ctx.round:
            np.ones(TOO_MANY_BYTES, np.uint8)
        if ctx.config.get("fails") == ctx.silo and ctx.config.get("failsRound", ctx.round) == ctx.round:
            raise RuntimeError("as the job says")
        if ctx.dataset.path is not None:
            print(tried(ctx.dataset.path), flush=True)
        steps = 10**6 if ctx.config.get("slow") == ctx.silo else ctx.config.get("steps", STEPS)
        for _ in ctx.steps(range(steps)):
            parameters["body.weight"] += 1 / steps
            time.sleep(ctx.config.get("pause", PAUSE))
            work(ctx.config.get("work", 0.0))
        parameters["head.rounds"] += 1
        return umbel.Update(parameters, metrics=measured(parameters))

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, measured(parameters))


def measured(parameters):
    loss = 1 / (1 + float(parameters["body.weight"].mean()))
    return {"loss": loss, "accuracy": 1 - loss}


def tried(data):
    """Returns the content of a file on the silo's volume, and the result of trying to overwrite it."""
    file = data / "scan.txt" if data.is_dir() else data
    held = file.read_text()
    try:
        file.write_text("overwritten")
    except OSError as error:
        return f"{held}: {error.strerror}"
    return f"{held}: overwritten"


def work(seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


app = Troubled()
