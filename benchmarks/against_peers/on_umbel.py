"""Umbel's server and clients over mutual TLS, with a checkpoint in every round."""

import os
from pathlib import Path

from helpers.processes import Server, Work
from work import CLIENTS, ROUNDS, Model, initial_model, train

import umbel


class Client(umbel.Client):
    def initial(self, ctx: umbel.Context) -> Model:
        return initial_model()

    def num_examples(self, ctx: umbel.Context) -> int:
        return 100

    def fit(self, parameters: Model, ctx: umbel.Context) -> umbel.Update:
        return umbel.Update(train(parameters, int(os.environ["UMBEL_BENCHMARK_SILO"][1:])))


app = Client()

if __name__ == "__main__":
    silos = [f"s{number}" for number in CLIENTS]
    os.environ["PARTY"] = "server"
    server = Server(Path.cwd(), silos, Work(0, ROUNDS, spec={"app": {"client": "on_umbel:app"}}))
    del os.environ["PARTY"]
    for silo in silos:
        server.client(silo, server.url())
    server.process.wait()
