"""Dice and IoU by case, fed scan by scan in three silos, against MONAI's metrics on all scans."""

import numpy as np
import pytest

from umbel import metrics
from umbel.aggregation.release import Floors, Releaser

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

CLASSES = 3


@pytest.fixture(scope="module")
def scans():
    """Pairs of class indices, each of its own shape. Some lack one class, and some all but the background."""
    from monai.data import MetaTensor

    draw, pairs = np.random.default_rng(0), []
    for number in range(18):
        shape = (1, 1, *draw.integers(3, 9, 3))
        labels = draw.integers(0, 1 + number % CLASSES, shape)
        predictions = np.where(draw.random(shape) < number % 4 / 5, draw.integers(0, CLASSES, shape), labels)
        pairs.append((MetaTensor(labels.astype(np.float32)), MetaTensor(predictions)))
    return pairs


def pooled_value(measure, scans, **options):
    releaser = Releaser({"m": (0, 1)}, Floors(3, 1))
    reducer = releaser.reducer()
    for silo in (scans[:3], scans[3:8], scans[8:]):
        totals = metrics.Totals()
        for labels, predictions in silo:
            totals.add({"m": measure(labels, predictions, num_classes=CLASSES, **options)})
        reducer.add(len(silo), totals.result())
    return releaser.release("evaluate", 1, reducer).values["m"]


@pytest.mark.parametrize("ignore_empty", [True, False])
@pytest.mark.parametrize("include_background", [True, False])
@pytest.mark.parametrize("form", ["indices", "one-hot", "mixed", "overlapping"])
@pytest.mark.parametrize(("ours", "theirs"), [(metrics.dice_by_case, "DiceMetric"), (metrics.iou_by_case, "MeanIoU")])
def test_by_case_and_by_channel_equal_monai(scans, ours, theirs, form, include_background, ignore_empty):
    import monai

    channels = [tuple(monai.networks.one_hot(it, CLASSES) for it in pair) for pair in scans]
    if form == "overlapping":  # nested regions, as in brain tumors
        channels = [tuple(it.flip(1).cumsum(1).flip(1) for it in pair) for pair in channels]
    given = {"indices": scans, "mixed": [(one[0], other[1]) for one, other in zip(scans, channels, strict=True)]}
    options = {"include_background": include_background, "ignore_empty": ignore_empty}
    reference = getattr(monai.metrics, theirs)(**options)
    for labels, predictions in channels:
        reference(predictions, labels)

    found = pooled_value(ours, given.get(form, channels), **options)
    assert found == pytest.approx(reference.aggregate().item(), abs=1e-6)
    measured = range(0 if include_background else 1, CLASSES)
    by_channel = [pooled_value(ours, given.get(form, channels), label=it, **options) for it in measured]
    assert by_channel == pytest.approx(reference.aggregate("mean_batch").tolist(), abs=1e-6)


def test_a_batch_of_binary_masks_equals_monai():
    import monai
    import torch

    labels, predictions = torch.rand(2, 5, 1, 6, 6, generator=torch.Generator().manual_seed(0)) < 0.3
    labels[0] = False
    reference = monai.metrics.DiceMetric()
    reference(predictions, labels)
    found = metrics.dice_by_case(labels, predictions.bfloat16(), num_classes=1)
    assert found == pytest.approx(reference.aggregate().item())
