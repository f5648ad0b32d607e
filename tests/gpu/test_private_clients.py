"""DP-SGD of both kinds of client on a GPU: the sum of single examples' gradients, none of which affects another."""

from unittest import mock

import numpy as np
import pytest
import torch
from gpu_paths import count_costs
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader

import umbel
from umbel.common.contracts import failure_codes
from umbel.frameworks.torch.dp_sgd.declared_training import DeclaredTraining
from umbel.frameworks.torch.dp_sgd.random_source import RandomSource
from umbel.frameworks.torch.dp_sgd.training import PrivateTraining
from umbel.frameworks.torch.precision import without_tf32
from umbel.privacy.dp_sgd import DpSgd
from umbel.privacy.rdp_accountant import Allowance
from umbel.sdk.call import Call
from umbel.sdk.context import Context, call_of, changed

from .clipped_rows import record_clipped_rows

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

CLIP, BATCH, NOT_FINITE = 2.0, 9, 40
IMAGES = torch.randn(41, 3, 8, 8, generator=torch.Generator().manual_seed(0))
IMAGES[NOT_FINITE, 0, 0, 0] = torch.nan
LOADER = DataLoader([(image, row % 3) for row, image in enumerate(IMAGES)], BATCH)


def network():
    torch.manual_seed(0)
    convolutions = [nn.Conv2d(3, 16, 3), nn.GroupNorm(2, 16), nn.Tanh(), nn.Conv2d(16, 16, 3), nn.Tanh()]
    return nn.Sequential(*convolutions, nn.Flatten(), nn.Linear(256, 3))


def classify(model, batch):
    images, labels = (column.to(model[0].weight.device) for column in batch)
    return cross_entropy(model(images), labels)


def mix_in_bfloat16(model, batch):
    images, labels = (column.to(model[0].weight.device) for column in batch)
    with torch.autocast(images.device.type, torch.bfloat16):
        return cross_entropy(model(images + images.mean(0)), labels)


def make_context():
    return changed(Context(silo="a"), Call(dp_sgd=DpSgd(CLIP, [Allowance.of(1, 1e-5)])))


def sum_gradients(model, loss, sampled, *, declared=True):
    """Returns the sum of one step without noise on these rows."""
    source = RandomSource(
        lambda count: 1.0 - np.isin(np.arange(count), sampled),
        lambda shape, _, dtype, device: torch.zeros(shape, dtype=dtype, device=device),
        secret=False,
    )
    ctx = make_context()
    model.zero_grad()
    with mock.patch.object(RandomSource, "of", return_value=source):
        if declared:
            training = DeclaredTraining(ctx, model, LOADER, None, (1, 1), loss)
            training.set_gradients(next(iter(training.batches)))
        else:
            own = PrivateTraining(ctx, call_of(ctx).dp_sgd, LOADER, (1, 1), is_mean=True)
            with own.epoch(model):
                loss(model, next(iter(own.batches))).backward()
    return BATCH * torch.cat([parameter.grad.flatten() for parameter in model.parameters()]).cpu()


@pytest.mark.parametrize("declared", [True, False], ids=["federate_loss", "federate"])
def test_a_step_is_the_sum_of_single_examples_without_the_one_that_is_not_finite(gpu, declared):
    model, expected = network(), 0
    for batch in DataLoader(LOADER.dataset[:20]):
        model.zero_grad()
        classify(model, batch).backward()
        nn.utils.clip_grad_norm_(model.parameters(), CLIP)
        expected += torch.cat([parameter.grad.flatten() for parameter in model.parameters()])
    with without_tf32():
        total = sum_gradients(model.to(gpu), classify, [*range(20), NOT_FINITE], declared=declared)
    assert (total - expected).norm() < 1e-4 * expected.norm()


@pytest.mark.parametrize("loss", [mix_in_bfloat16, classify], ids=["bfloat16, mixing rows", "float32"])
def test_no_example_changes_another_examples_clipped_gradient(gpu, loss):
    """With batches of 9, a call of vmap has 9 + 2·√9 = 15 rows."""
    model, half = network().to(gpu), loss is mix_in_bfloat16

    def clip(sampled):
        with record_clipped_rows() as rows:
            assert sum_gradients(model, loss, sampled).isfinite().all()
        assert set(rows.sizes) == {15} or not half
        return dict(zip(sampled, rows.gradients, strict=True))

    before = clip([1, 2, 3, 4])
    for sampled in ([0, 2, 3, 4], [2, 3, 4], [4], list(range(31)), [1, 2, 3, 4, NOT_FINITE]):
        after = clip(sampled)
        for row in before.keys() & after.keys():
            assert (after[row] - before[row]).norm() <= (0 if half else 1e-5 * CLIP), (sampled, row)
    assert not after[NOT_FINITE].any()


@pytest.mark.parametrize("declared", [True, False], ids=["federate_loss", "federate"])
def test_the_waits_do_not_grow_with_the_layers(gpu, declared):
    waits = []
    for layers in (0, 8):
        model = nn.Sequential(*network(), *(nn.Linear(3, 3) for _ in range(layers))).to(gpu)
        with count_costs() as costs:
            sum_gradients(model, classify, range(9), declared=declared)
        waits.append(costs.waits)
    assert waits[0] == waits[1]


def test_a_full_gpu_is_no_failure_of_vmap(gpu):
    calls = []

    def fail_under_vmap(model, batch):
        calls.append(batch)
        if len(calls) == 2:  # the first call plans the step
            raise torch.OutOfMemoryError("CUDA out of memory.")
        return classify(model, batch)

    with pytest.raises(torch.OutOfMemoryError):
        sum_gradients(network().to(gpu), fail_under_vmap, range(9))


def check(device, loss):
    def optimizer(model, ctx):
        return torch.optim.SGD(model.to(device).parameters(), 0.1 / ctx.round)

    loader = DataLoader(LOADER.dataset[:NOT_FINITE], BATCH)
    app = umbel.torch.federate_loss(network, optimizer, loss, lambda *_: {}, lambda: (loader, None))
    return app.check_dp_sgd(make_context())


def test_the_check_says_how_many_examples_are_computed_at_a_time(gpu):
    assert check(gpu, classify).endswith("; up to 15 examples at a time")
    reading = check(gpu, lambda model, batch: classify(model, batch) * (batch[1].sum().item() >= 0))
    assert reading.endswith("; one example at a time, since vmap cannot run the loss")


def test_the_loss_is_checked_after_the_optimizer_has_moved_the_module(gpu):
    def weigh_classes(model, batch):
        images, labels = (column.to(gpu) for column in batch)
        return cross_entropy(model(images), labels, weight=torch.tensor([1.0, 9.0, 1.0], device=gpu))

    assert failure_codes.CLASS_WEIGHTS_CANCEL.message in check(gpu, weigh_classes)
