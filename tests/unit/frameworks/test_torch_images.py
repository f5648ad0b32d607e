"""Networks of many clients get the same gradients, whatever the order of their images in memory."""

from typing import Any

import pytest
import torch
from torch import nn
from torch.func import functional_call, grad, vmap
from torch.nn.functional import cross_entropy

from umbel.frameworks.torch.vmap_convolutions import ChannelsLastMode, to_channels_last

pytestmark = pytest.mark.frameworks

CLIENTS = 4


class Flattened(nn.Module):  # type: ignore[misc]
    """As in many people's code: `view` wants the usual order in memory."""

    def forward(self, images: Any) -> Any:
        return images.view(images.size(0), -1)


LAYERS = {
    "pooled": [nn.Conv2d(3, 8, 3), nn.ReLU(), nn.MaxPool2d(2), nn.Conv2d(8, 4, 3), nn.MaxPool2d(3, 1, 1), nn.Flatten()],
    "viewed": [nn.Conv2d(3, 8, 3), nn.ReLU(), Flattened()],
    "ragged": [nn.MaxPool2d((2, 3), stride=(1, 2), ceil_mode=True), nn.Conv2d(3, 4, 3), Flattened()],
    "dilated": [nn.Conv2d(3, 8, 3), nn.MaxPool2d(2, dilation=2), nn.Flatten()],
    "normed": [nn.Conv2d(3, 8, 3), nn.GroupNorm(2, 8), nn.AvgPool2d(2), nn.AdaptiveMaxPool2d(2), Flattened()],
}


@pytest.mark.parametrize("layers", LAYERS.values(), ids=LAYERS)
def test_gradients_and_scores_are_the_same(layers: list[Any]) -> None:
    torch.manual_seed(3)
    images, labels = torch.randn(CLIENTS, 5, 3, 12, 12), torch.randint(3, (CLIENTS, 5))
    features = nn.Sequential(*layers)(images[0]).shape[1]
    module = nn.Sequential(*layers, nn.Linear(features, 3))
    weights = {
        name: values.detach() + 0.01 * torch.randn(CLIENTS, *values.shape) for name, values in module.named_parameters()
    }

    def scores(of_one: Any, inputs: Any) -> Any:
        return functional_call(module, of_one, (inputs,))

    gradients = vmap(grad(lambda of_one, x, y: cross_entropy(scores(of_one, x), y)))
    usual, expected = gradients(weights, images, labels), vmap(scores)(weights, images)
    with ChannelsLastMode():
        found = gradients(weights, to_channels_last(images), labels)
        torch.testing.assert_close(vmap(scores)(weights, to_channels_last(images)), expected)
    for name, values in usual.items():
        torch.testing.assert_close(found[name], values)


def test_the_first_of_equal_values_gets_the_gradient() -> None:
    images = torch.zeros(CLIENTS, 1, 2, 4, 4)
    pool = nn.MaxPool2d(2)
    with ChannelsLastMode():
        found = vmap(grad(lambda x: pool(x).sum()))(to_channels_last(images))
    assert torch.equal(found, vmap(grad(lambda x: pool(x).sum()))(images))
    assert found[0, 0, 0].tolist() == [[1, 0, 1, 0], [0] * 4, [1, 0, 1, 0], [0] * 4]


def test_inputs_without_three_dimensions_stay_as_they_are() -> None:
    rows = torch.randn(CLIENTS, 5, 7)
    assert to_channels_last(rows) is rows
