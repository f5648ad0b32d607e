"""A client whose model is the mean of a column in PostgreSQL."""

import os
from pathlib import Path

import numpy as np
from pg8000.native import Connection

import umbel
from umbel.tensors.layout import Array


class Mean(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, object]:
        return {"w": np.zeros(1)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 20

    def fit(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Update:
        assert 4000 in os.getgroups()
        user, host, password = Path("/credentials/user").read_text(), os.environ["PGHOST"], os.environ["PGPASSWORD"]
        with Connection(user, host=host, password=password, database="postgres") as database:
            return umbel.Update({"w": np.mean(database.run("SELECT age FROM patients"), axis=0)})

    def evaluate(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Evaluation:
        return umbel.Evaluation(20, {"loss": float(parameters["w"][0])})


app = Mean()
