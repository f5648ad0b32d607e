"""``python -m frameworks.second_device.checks LIBRARY``: compares training on the device of backend.cpp and the CPU."""

import copy
import os
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import torch

import umbel
from umbel.common.contracts import failure_codes
from umbel.frameworks.torch import many
from umbel.privacy.dp_sgd import DpSgd
from umbel.privacy.rdp_accountant import Allowance
from umbel.script.checkpoint import KeptObjects, LoopPosition
from umbel.sdk.call import Call
from umbel.sdk.context import changed
from umbel.sdk.gradient_additions import GradientAdditions
from umbel.sdk.many import Cohort

from ..framework_scripts import HuggingFace, Lightning, unfreezing
from ..silo import Silo
from ..torch_scripts import LOADER, ROUNDS, Net, Torch
from .device import DEVICE, install


def moved(batches):
    return ({name: tensor.to(DEVICE) for name, tensor in batch.items()} for batch in batches)


def assert_rounds_equal(expected, new_app):
    """Each round has a new client, whose module begins on the CPU."""
    before = torch.ops.second_device.uploaded_bytes()
    silo = Silo(new_app(), rounds=ROUNDS, state={})
    for _ in range(ROUNDS):
        silo.app = new_app()
        silo.train()
    assert torch.ops.second_device.uploaded_bytes() > before, "the device was used"
    for name, values in expected.items():
        np.testing.assert_allclose(silo.model[name], values, atol=1e-6, err_msg=name)


def check_the_device_refuses_what_cuda_does():
    with pytest.raises(RuntimeError, match="two devices"):
        torch.ones(2).to(DEVICE) + torch.ones(2)
    with pytest.raises(TypeError):
        torch.ones(2).to(DEVICE).numpy()


def check_a_kept_optimizer_follows_the_module():
    class OnDevice(Torch):
        def epoch(self, model, batches, number):
            super().epoch(model.to(DEVICE), moved(batches), number)

    assert_rounds_equal(Torch(torch.optim.Adam).plain(), lambda: OnDevice(torch.optim.Adam).app())


def check_a_restored_optimizer_takes_no_more_of_the_device():
    weights = [torch.nn.Parameter(torch.ones(10_000).to(DEVICE)) for _ in range(10)]
    optimizer = torch.optim.AdamW(weights)
    for weight in weights:
        weight.grad = torch.ones(10_000).to(DEVICE)
    optimizer.step()
    folder = Path("checkpoints/first")
    task = SimpleNamespace(job=SimpleNamespace(secret=b"", has_checks=True))
    link = SimpleNamespace(rank=0, ranks=1, task=task, gather=lambda value: [value], checkpoints=folder.parent)
    objects = KeptObjects([optimizer])
    objects.saver(LoopPosition(0, 0), link, folder)()
    optimizer.step()
    before = torch.ops.second_device.allocated_bytes()
    with mock.patch("umbel.script.checkpoint.mix_secret"):
        objects.restore(folder, link)
    assert torch.ops.second_device.allocated_bytes() == before
    np.testing.assert_allclose(optimizer.state[weights[0]]["exp_avg"].cpu(), 0.1)  # 1 - beta1, after one step


def with_sgd(device, evaluate=max, source=Net):
    """The data are on the device beforehand, so that only Umbel and the move of the module copy to it."""
    data = [{name: tensor.to(device) for name, tensor in batch.items()} for batch in LOADER]

    def train(model, batches):
        optimizer = torch.optim.SGD(model.to(device).parameters(), lr=0.05)
        for batch in batches:
            optimizer.zero_grad()
            model(**batch)["loss"].backward()
            optimizer.step()

    return umbel.torch.federate(source, train, evaluate, lambda: (data, data))


def check_the_terms_of_a_strategy_are_copied_once_a_round():
    def trained(device):
        silo = Silo(with_sgd(device), strategy_parameters={"mu": 0.5})
        correction = {name: np.full_like(array, 0.1) for name, array in silo.model.items()}
        silo.settings["gradient_additions"] = GradientAdditions(correction=correction, plain_rate=0.05)
        before = torch.ops.second_device.uploaded_bytes()
        silo.train()
        return silo.model, torch.ops.second_device.uploaded_bytes() - before

    (expected, _), (found, copied) = trained("cpu"), trained(DEVICE)
    assert copied == 3 * sum(array.nbytes for array in found.values()), "the module, the anchor and the correction"
    for name, values in expected.items():
        np.testing.assert_allclose(found[name], values, atol=1e-6)


def check_training_after_a_move_in_inference_mode():
    @torch.inference_mode()
    def evaluate(model, batches):
        return {"loss": sum(model.to(DEVICE)(**batch)["loss"] for batch in batches)}

    silo = Silo(with_sgd(DEVICE, evaluate))
    first = silo.evaluate()["loss"]
    silo.train()
    assert silo.evaluate()["loss"] < first


def check_the_metrics_of_virtual_clients_stay_with_the_module():
    from torchmetrics import SumMetric

    def with_metric():
        model = Net()
        model.total = SumMetric(nan_strategy="disable")
        return model

    def evaluate(model, batches):
        if not model.head.weight.is_cpu:
            assert model.total.sum_value.device == model.total.device == model.head.weight.device
        model.to(DEVICE).total.update(torch.ones(2).to(DEVICE))
        return {"loss": model.total.compute()}

    silo = Silo(app := with_sgd(DEVICE, evaluate, with_metric))
    for _ in range(3):
        silo.app = copy.deepcopy(app)
        app.share_with(silo.app)
        assert silo.evaluate() == {"loss": 2}


def check_a_cohort_crosses_to_the_device_once():
    """FedProx and three epochs would multiply the bytes if any step used the host."""

    def examples(name):
        x = torch.randn(4, 64, generator=torch.Generator().manual_seed(ord(name)))
        return 2 * [(x, (x[:, 0] > 0).long())]

    def train(device, loss=many.cross_entropy):
        app = umbel.torch.federate_many(lambda: torch.nn.Linear(64, 512), examples, loss)
        cohort = Cohort("abc", "abc", {"epochs": 3}, 0, 1, "FedProx", {"mu": 0.5}, np.ones(3))
        weights = {name: np.stack([values] * 3) for name, values in app.initial(umbel.Context()).items()}
        no_generator = mock.patch.multiple(
            torch.second, create=True, get_rng_state=mock.DEFAULT, set_rng_state=mock.DEFAULT
        )
        with mock.patch.object(many, "device", return_value=device), no_generator:
            app.evaluate_many(weights, cohort)  # with the trial of the device
            before = torch.ops.second_device.uploaded_bytes()
            app.fit_many(weights, cohort)
        return weights["weight"], (torch.ops.second_device.uploaded_bytes() - before) / weights["weight"].nbytes

    expected, _ = train("cpu")
    found, copies = train(DEVICE)
    np.testing.assert_allclose(found, expected, atol=1e-6)
    assert 1 <= copies < 1.1, copies
    on_cpu = torch.ones(32)
    found, copies = train(DEVICE, lambda scores, labels: many.cross_entropy(scores, labels) * on_cpu[: len(labels)])
    np.testing.assert_array_equal(found, expected)
    assert copies == 0


def check_a_declared_loss_may_move_its_module_in_the_optimizer():
    def loss(module, batch):
        x, y = (column.to(DEVICE) for column in batch)
        return torch.nn.functional.cross_entropy(module(x), y, weight=torch.tensor([1.0, 9.0]).to(DEVICE))

    app = umbel.torch.federate_loss(
        lambda: torch.nn.Linear(3, 2),
        lambda module, ctx: torch.optim.SGD(module.to(DEVICE).parameters(), 0.1 / ctx.round),
        loss,
        lambda *_: {},
        lambda: (torch.utils.data.DataLoader([(torch.randn(3), n % 2) for n in range(8)], 4), None),
    )
    line = app.check_dp_sgd(changed(umbel.Context(silo="a"), Call(dp_sgd=DpSgd(1.0, [Allowance.of(1, 1e-5)]))))
    assert failure_codes.CLASS_WEIGHTS_CANCEL.message in line, line


def check_lightning():
    import lightning.pytorch as pl

    class Accelerator(pl.accelerators.CPUAccelerator):
        def setup_device(self, device):
            pass

    class OnDevice(Lightning):
        def trainer(self, epochs):
            strategy = pl.strategies.SingleDeviceStrategy(DEVICE, Accelerator())
            return pl.Trainer(max_epochs=epochs, barebones=True, strategy=strategy, callbacks=unfreezing(pl.callbacks))

    assert_rounds_equal(Lightning(unfreezing).plain(), lambda: OnDevice().app())


def check_hugging_face():
    from accelerate.state import AcceleratorState

    expected = HuggingFace("linear").plain()
    AcceleratorState._reset_state(reset_partial_state=True)
    os.environ["ACCELERATE_TORCH_DEVICE"] = DEVICE
    os.environ.pop("ACCELERATE_USE_CPU", None)
    assert_rounds_equal(expected, lambda: HuggingFace("linear", use_cpu=False, dataloader_pin_memory=False).app())


if __name__ == "__main__":
    install(sys.argv[1])
    for check in [function for name, function in globals().items() if name.startswith("check_")]:
        check()
