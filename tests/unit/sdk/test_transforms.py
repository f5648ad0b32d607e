"""MONAI's random transforms have generators of their own, which follow the seed, the round and the silo."""

import pytest
import torch
from torch.utils.data import ConcatDataset, DataLoader, StackDataset

import umbel
from umbel.sdk.seeding import seed_globals

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


@pytest.fixture
def noisy():
    """Returns a function that makes a data set of one image of noise."""
    import monai

    def make(seed=None):
        transform = monai.transforms.Compose([monai.transforms.RandGaussianNoise(prob=1)]).set_random_state(seed)
        return monai.data.Dataset([torch.zeros(1, 1, 1)], transform)

    return make


def drawn(loader, **call):
    ctx = umbel.Context(**{"seed": 0, "round": 1, "silo": "a"} | call)
    return [float(batch) for _ in range(2) for batch in ctx.steps(loader)]


def test_a_round_draws_the_same_in_each_process_and_others_draw_otherwise(noisy):
    kept, new = (DataLoader(ConcatDataset([noisy(), noisy()])) for _ in range(2))
    others = [*drawn(kept, round=2), *drawn(kept, seed=1), *drawn(kept, silo="b")]
    assert (first := drawn(kept)) == drawn(new)
    assert len({*first, *others}) == 16, "also each epoch and each transform"


def test_transforms_that_the_script_has_seeded_alike_stay_in_step(noisy):
    loader = DataLoader(StackDataset(noisy(seed=5), noisy(seed=5), noisy(seed=6)))
    for round_ in (1, 2):
        ((image, mask, other),) = umbel.Context(round=round_).steps(loader)
        assert float(image) == float(mask) != float(other)


def test_an_evaluation_is_repeatable(noisy):
    def measured():
        data = DataLoader(noisy())
        app = umbel.torch.federate(torch.nn.PReLU, max, lambda _, b: {"loss": float(*b)}, lambda: (data, data))
        return app.evaluate(app.initial(umbel.Context()), umbel.Context(round=1)).metrics

    assert measured() == measured()


def test_a_transform_outside_the_loader_follows_the_seed(noisy):
    from monai.transforms import RandGaussianNoise

    def noise(round_):
        seed_globals(0, round_, "a")
        return float(RandGaussianNoise(prob=1)(torch.zeros(1, 1, 1)))

    assert noise(1) == noise(1) != noise(2)
