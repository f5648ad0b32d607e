"""DiLoCo equals algorithm 1 of its paper (arXiv 2311.08105), written out with torch's own optimizers."""

import copy
import runpy
from pathlib import Path

import numpy as np
import pytest
import torch

import umbel
from umbel.frameworks.torch.inner_optimizer import carry_state
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context

pytestmark = pytest.mark.frameworks

SCRIPT = """
import torch
import umbel

def network():
    module = torch.nn.Linear(3, 2).double()
    for parameter in module.parameters():
        torch.nn.init.constant_(parameter, 0.1)
    return module

def batches_of(silo):
    return list(torch.randn(4, 5, 3, generator=torch.Generator().manual_seed(int(silo[-1]))).double())

def steps(model, batches, optimizer):
    for x in batches:
        optimizer.zero_grad()
        (model(x) - x[:, :2]).square().mean().backward()
        optimizer.step()

def adamw(model):
    return torch.optim.AdamW(model.parameters(), 0.05)

def examples(ctx):
    return batches_of(ctx.silo), None

model = network()
optimizer = adamw(model)
makes_one = umbel.torch.federate(network, lambda model, batches: steps(model, batches, adamw(model)), None, examples)
keeps_one = umbel.torch.federate(model, lambda model, batches: steps(model, batches, optimizer), None, examples)
"""


@pytest.mark.parametrize("app", ["makes_one", "keeps_one"])
def test_the_result_is_that_of_the_paper(tmp_path: Path, app: str) -> None:
    (tmp_path / f"diloco_{app}.py").write_text(SCRIPT)
    job = umbel.Job(f"diloco_{app}:{app}", rounds=3, strategy={"name": "DiLoCo"}, evaluation={"everyRounds": 0})
    (tmp_path / "job.yaml").write_text(job.yaml())
    run = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "run", quiet=True)

    script = runpy.run_path(str(tmp_path / f"diloco_{app}.py"))
    shared = script["network"]()
    outer = torch.optim.SGD(shared.parameters(), 0.7, momentum=0.9, nesterov=True)
    workers = {f"silo-{number}": copy.deepcopy(shared) for number in (1, 2, 3)}
    inner = {silo: script["adamw"](worker) for silo, worker in workers.items()}
    for _ in range(3):
        for silo, worker in workers.items():
            worker.load_state_dict(shared.state_dict())
            script["steps"](worker, script["batches_of"](silo), inner[silo])
        for name, parameter in shared.named_parameters():
            parameter.grad = sum(parameter.detach() - worker.state_dict()[name] for worker in workers.values()) / 3
        outer.step()
    for name, tensor in shared.state_dict().items():
        np.testing.assert_allclose(run.model[name], tensor.numpy(), atol=1e-8)


def test_two_optimizers_cannot_share_one_state() -> None:
    module = torch.nn.Linear(1, 1)
    first, second = (torch.optim.Adam(module.parameters()) for _ in range(2))
    with carry_state(module, {}, Context(strategy="DiLoCo"), kept=False):
        first.step()
        with pytest.raises(Unsupported, match="two optimizers of one class train 'weight'"):
            second.step()
