"""A small job with secure aggregation, whose parties can be of different releases."""

from collections.abc import Mapping
from pathlib import Path

import yaml
from process import harness

from .mixed import JOB, NAMESPACE, Federation

SILOS = ("a", "b", "c")
CLIENT = """
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)} | ({"mean": umbel.buffer(np.zeros(1))} if ctx.config["buffer"] else {})

    def num_examples(self, ctx):
        return {"a": 1, "b": 511, "c": 512}[ctx.silo]

    def fit(self, parameters, ctx):
        parameters["w"] += self.num_examples(ctx)
        return umbel.Update(parameters, metrics={"loss": -self.num_examples(ctx) / 8})

    def finished(self, parameters, ctx):
        (ctx.state_dir / "finished").write_text("")

app = App()
"""
MEAN = (1 + 511**2 + 512**2) / 1024


class Masked(Federation):
    def _start(self, name: str, *options: str | Path) -> None:
        terms = () if name == "server" else ("--privacy", self._clients / "job.yaml")
        super()._start(name, *options, *terms)

    def wait_for(self, silo: str, text: str) -> None:
        harness.wait_for(lambda: text in (self._folder / f"{silo}.log").read_text(), f"{silo} to say: {text}")


def start(
    processes: harness.Processes,
    folder: Path,
    runtimes: Mapping[str, Path | None],
    buffer: bool = False,
    **changes,
) -> Masked:
    training = {
        "app": {"client": "client:app", "config": {"buffer": buffer}},
        "rounds": {"total": 1},
        "evaluation": {"everyRounds": 0},
    }
    spec = {"privacy": {"secureAggregation": "Everyone"}, "silos": [{"name": it, "dataset": it} for it in SILOS]}
    spec |= {"seed": 0} | training | changes  # with a seed, the clients of both releases sign the same terms
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "spec": spec}
    (folder / "job.yaml").write_text(yaml.safe_dump(job | {"metadata": {"name": JOB, "namespace": NAMESPACE}}))
    (folder / "client.py").write_text(CLIENT)
    federation = Masked(processes, folder, folder, runtimes)
    federation.start()
    federation.join()
    return federation
