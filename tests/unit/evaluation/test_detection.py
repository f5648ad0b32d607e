"""A detector's mAP, through the real messages, masks' layout and gate, against pycocotools on all images."""

import math
import re
from functools import partial
from itertools import pairwise
from types import SimpleNamespace

import numpy as np
import pytest
from detections import coco_map, evaluate_coco, make_images, to_coco
from hypothesis import given, settings
from hypothesis import strategies as st

from umbel import metrics
from umbel.sdk.api import Unsuitable
from umbel.sdk.metric_kinds.registry import get_kind
from umbel.sdk.metric_rules import MetricRules
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import valid_metrics
from umbel.wire import frames

from .releasing import make_job, release, to_message

EXACT = {"privacy": {"minExamples": 1}, "role": "Train"}  # which lifts the rounding
BOX = [0, 0, 10, 10]
TARGET = {"boxes": [BOX], "labels": [0]}
PREDICTION = {"boxes": [BOX], "labels": [0], "scores": [0.9]}
NOTHING = {"boxes": [], "labels": [], "scores": []}
TARGETS, PREDICTIONS = make_images(0, 90, 3)


def measure(targets, predictions, classes=3):
    both = partial(metrics.mean_average_precision, targets, predictions, num_classes=classes)
    return len(targets), {"map": both(), "map50": both(iou=0.5)}


def split(cuts, targets=TARGETS, predictions=PREDICTIONS, classes=3):
    ends = [0, *sorted(cuts), len(targets)]
    return [measure(targets[a:b], predictions[a:b], classes) for a, b in pairwise(ends)]


@settings(max_examples=15, deadline=None)
@given(st.integers(0, 1000), st.integers(1, 4), st.sets(st.integers(1, 59), min_size=2, max_size=5))
def test_any_split_into_silos_gives_the_map_of_all_images(seed, classes, cuts):
    images = make_images(seed, 60, classes)
    published = release(split(cuts, *images, classes), **EXACT).record.evaluate
    assert (published["map"], published["map50"]) == pytest.approx(coco_map(*images, classes), abs=1e-3)


@pytest.mark.parametrize("seed", range(5))
def test_scores_in_separate_bins_give_the_exact_value(seed):
    targets, predictions = make_images(seed, 25, 2)
    scores = np.concatenate([each["scores"] for each in predictions])
    for each in predictions:
        each["scores"] = 0.1 + 0.8 * np.searchsorted(np.sort(scores), each["scores"]) / len(scores)
    assert tuple(measure(targets, predictions, 2)[1].values()) == pytest.approx(
        coco_map(targets, predictions, 2), abs=1e-9
    )


def test_a_right_detection_ranks_between_two_wrong_ones_with_its_score():
    boxes = [[20, 20, 30, 30], BOX, [40, 40, 50, 50]]
    tied = {"boxes": boxes, "labels": [0, 0, 0], "scores": [0.9] * 3}
    assert metrics.mean_average_precision([TARGET], [tied], num_classes=1) == pytest.approx(1 / 2)


@pytest.mark.parametrize("masks", ["", "Quorum"])
@pytest.mark.parametrize("role", ["Train", "Evaluate"])
def test_the_false_alarms_of_a_silo_without_objects_count_and_only_three_digits_are_published(masks, role):
    targets = [*TARGETS[:60], *[NOTHING] * 30]
    silos = split({30, 60}, targets)
    assert math.isnan(silos[2][1]["map"])
    released = release(silos, masks=masks, role=role)
    results = released.stored["external"] if role == "Evaluate" else released.stored
    wanted = coco_map(targets, PREDICTIONS, 3)
    assert results.get("metrics", results.get("evaluate")) == {"map": round(wanted[0], 3), "map50": round(wanted[1], 3)}
    assert (results["pooled"], released.warnings) == ({"map": {}, "map50": {}}, {})


def test_the_pooled_value_prints_as_a_plain_number():
    metric = measure([TARGET], [PREDICTION])[1]["map"]
    assert repr(get_kind(metric.kind).value(metric.cells)) == "1.0"


def test_a_map_of_only_some_images_is_withheld():
    silos = split({30, 60})
    released = release([(31, silos[0][1]), *silos[1:]], role="Train")
    assert released.record.evaluate == {}
    assert "covers only some of the reported examples" in released.warnings["map"]


@pytest.mark.parametrize(("images", "published"), [(1, set()), (10, set()), (11, {"map", "map50"})])
def test_test_silos_publish_nothing_for_a_rare_class(images, published):
    targets = [{"boxes": [BOX] * 12, "labels": [3] * 12}] * images + TARGETS[images:]
    assert release(split({30, 60}, targets, classes=4)).record.external.metrics.keys() == published


@pytest.mark.parametrize(("images", "shown"), [(0, "bcd"), (1, "cd"), (11, "abcd")])
def test_one_patients_lesions_are_neither_shown_nor_left_to_subtract(images, shown):
    def screen(ill):
        lesions = {"boxes": [BOX] * 12, "labels": [0] * 12}
        return measure([lesions] * ill + [NOTHING] * (40 - ill), [PREDICTION] * 40)

    stored = release([*map(screen, (images, 15, 20, 25))], results={"bySilo": True}).stored
    assert "".join(silo for silo, own in stored["bySilo"].items() if own["metrics"]) == shown
    assert stored["external"]["metrics"].keys() == {"map", "map50"}


def test_subgroups():
    sides = ["left", "right"] * 45
    by_side = partial(metrics.by_subgroup, metrics.mean_average_precision, num_classes=3, iou=0.5)
    silos = [
        (30, {"m": by_side(TARGETS[rows], PREDICTIONS[rows], groups={"g": sides[rows]})})
        for rows in (slice(30), slice(30, 60), slice(60, 90))
    ]
    released = release(silos, masks="Quorum", results={"subgroups": {"g": ["left", "right"]}})
    values = [row["metrics"]["m"]["value"] for row in released.record.subgroups["g"]["rows"]]
    assert values == pytest.approx([coco_map(TARGETS[n::2], PREDICTIONS[n::2], 3)[1] for n in (0, 1)], abs=1e-3)


def test_the_remedies_for_too_many_subgroups_work():
    images = make_images(0, 40, 20)

    def list_remarks(levels, **thresholds):
        groups = {"age": np.arange(40) % levels}
        by_age = partial(metrics.by_subgroup, metrics.mean_average_precision, *images, groups=groups, num_classes=20)
        measured = {name: by_age(iou=iou) for name, iou in thresholds.items()}
        return [remark.text for remark in valid_metrics(measured, dict.fromkeys(measured, (0, 1)), "evaluate")[1]]

    (remark,) = list_remarks(5, map=None, map50=0.5)
    assert remark.endswith("so merge levels, or give each metric its own job")
    assert list_remarks(4, map=None, map50=0.5) == list_remarks(8, map=None) == []


def test_totals_of_single_images_have_the_same_counts():
    totals = metrics.Totals()
    totals.add(measure([], [])[1])
    for target, prediction in zip(TARGETS, PREDICTIONS, strict=True):
        totals.add(measure([target], [prediction])[1])
    assert totals.result()["map"].cells == measure(TARGETS, PREDICTIONS)[1]["map"].cells


def test_the_matches_of_another_library():
    evaluation = evaluate_coco(to_coco(TARGETS, 3), to_coco(PREDICTIONS, 3))
    matched = [{"labels": [], "scores": [], "matched": []} for _ in TARGETS]
    for part in filter(None, evaluation.evalImgs):
        own = matched[part["image_id"]]
        own["labels"] += [part["category_id"]] * len(part["dtScores"])
        own["scores"] += part["dtScores"]
        own["matched"] += np.where(part["dtIgnore"], -1, part["dtMatches"] > 0).T.tolist()
    targets = [{key: target[key] for key in ("labels", "iscrowd")} for target in TARGETS]
    assert tuple(measure(targets, matched)[1].values()) == pytest.approx(coco_map(TARGETS, PREDICTIONS, 3), abs=1e-3)


def test_only_a_hundred_detections_of_a_class_count():
    def with_false_alarms(count, label):
        boxes = [[50, 50, 60, 60]] * count + [BOX]
        return {"boxes": boxes, "labels": [label] * count + [0], "scores": [0.9] * count + [0.1]}

    found = [measure([TARGET], [with_false_alarms(*case)])[1]["map"] for case in ((99, 0), (100, 0), (100, 1))]
    assert found == pytest.approx([0.01, 0, 1])


@pytest.mark.frameworks
def test_scores_may_be_a_list_of_tensors_with_gradients():
    import torch

    scores = list(torch.tensor([0.9], requires_grad=True))
    assert measure([TARGET], [PREDICTION | {"scores": scores}])[1] == {"map": 1, "map50": 1}


@pytest.mark.parametrize(("false_alarms", "wanted"), [(99, 0.01), (100, 0)])
def test_only_a_hundred_matched_detections_count(false_alarms, wanted):
    matched = [1] + [0] * false_alarms
    prediction = {"labels": [0] * len(matched), "scores": [0.1] + [0.9] * false_alarms, "matched": matched}
    assert metrics.mean_average_precision([TARGET], [prediction], num_classes=1, iou=0.5) == pytest.approx(wanted)


class BoundingBoxes(list):
    """Stands in for torchvision's class, whose import would change the later tests of transformers."""

    def __init__(self, box, box_format):
        super().__init__([box])
        self.format = SimpleNamespace(name=box_format)


@pytest.mark.parametrize(
    ("box", "box_format"), [([4, 6, 24, 36], "XYXY"), ([4, 6, 20, 30], "XYWH"), ([14, 21, 20, 30], "CXCYWH")]
)
def test_boxes_are_read_in_their_stated_format(box, box_format):
    stated, corners = {"boxes": BoundingBoxes(box, box_format)}, {"boxes": [[4, 6, 24, 36]]}
    assert measure([TARGET | stated, TARGET | corners], [PREDICTION | corners, PREDICTION | stated])[1]["map"] == 1


def test_boxes_in_three_dimensions():
    target = {"boxes": [[0, 0, 0, 4, 4, 10]], "labels": [0]}
    prediction = {"boxes": [[0, 0, 0, 4, 4, 3]], "labels": [0], "scores": [1.0]}  # an IoU of 0.3
    at = partial(metrics.mean_average_precision, [target], [prediction], num_classes=1)
    assert (at(iou=0.3), at(iou=0.31)) == (1, 0)


def test_many_detections_still_fit_into_a_request():
    """Nearly every bin of 100 classes is occupied, by 300,000 detections."""
    random = np.random.default_rng(0)
    labels, scores = np.repeat(np.arange(100), 3000), random.beta(0.3, 0.3, 300_000)
    is_right = random.random(300_000) < scores
    arrays = {"labels": labels, "scores": scores, "matched": np.tile(is_right[:, None], 10)}
    images = [slice(start, None, 30) for start in range(30)]  # each has 100 detections of each class
    targets = [{"labels": labels[rows][is_right[rows]]} for rows in images]
    _, measured = measure(targets, [{key: array[rows] for key, array in arrays.items()} for rows in images], 100)
    message = to_message(make_job(3, measured), 30, measured)
    assert {cells.kind.partition(":")[0] for cells in message.pooled.values()} == {"mean_average_precision"}
    assert message.ByteSize() < 2_000_000 < frames.MAX_FRAME_BYTES

    wanted = []  # COCO's interpolation, on the detections themselves
    for own_scores, own_right in zip(scores.reshape(100, -1), is_right.reshape(100, -1), strict=True):
        found = np.cumsum(own_right[np.argsort(-own_scores)])
        envelope = np.maximum.accumulate((found / np.arange(1, 3001))[::-1])[::-1]
        wanted.append(envelope[np.searchsorted(found / found[-1], np.linspace(0, 1, 101))].mean())
    assert list(measured.values()) == pytest.approx([np.mean(wanted)] * 2, abs=1e-3)


def test_crowded_scores_get_a_notice():
    released = release(split({20, 40}, *make_images(0, 60, 80, center=-4.6, spread=0.05), 80), role="Train")
    assert released.record.pooled["map"] == {"coarse": True}


def test_differential_privacy_refuses_it():
    with pytest.raises(Unsuitable, match=r"differentialPrivacy.*mean_average_precision"):
        MetricRules(has_noise=True).apply(*measure([TARGET], [PREDICTION]))


def test_counts_that_no_data_can_give_are_refused():
    metric = metrics.mean_average_precision([TARGET], [PREDICTION], num_classes=1, iou=0.5)
    objects, detections, images, right, with_class = sorted(metric.cells)
    for key in (objects, detections, images, with_class):
        with pytest.raises(ValueError, match="not the cells"):
            Pooled.of(metric.kind, {other: 1 for other in metric.cells if other != key})
    for added in ({right: 2}, {with_class: 2}, {objects - 1: 1}, {2**20: 1}, {detections: 1.5}):
        with pytest.raises(ValueError, match="not the cells"):
            Pooled.of(metric.kind, {**metric.cells, **added})


@pytest.mark.parametrize(
    ("target", "prediction", "options", "message"),
    [
        ({}, {"scores": [1.5]}, {}, "predictions[0] has a score outside 0 to 1"),
        ({}, {"scores": [-0.1]}, {}, "predictions[0] has a score outside 0 to 1"),
        ({}, {"scores": [math.nan]}, {}, "predictions[0] has a value in scores that is not finite"),
        ({"boxes": [[0, 0, 1, math.nan]]}, {}, {}, "targets[0] has a value in boxes that is not finite"),
        ({"boxes": BoundingBoxes([*BOX, 45], "XYWHR")}, {}, {}, "targets[0] has boxes in the format XYWHR"),
        ({"labels": [2]}, {}, {}, "targets[0] has a label that is not an integer from 0 to 1"),
        ({}, {"labels": [0.5]}, {}, "predictions[0] has a label that is not an integer"),
        ({"boxes": [[8, 8, 4, 4]]}, {}, {}, "targets[0] has a box with a negative side"),
        ({}, {"boxes": [BOX, BOX]}, {}, "has boxes of the shape (2, 4); expected (1, 4 or 6)"),
        ({}, {"scores": []}, {}, "has scores of the shape (0,); expected (1,)"),
        ({}, {"boxes": [[0, 0, 0, 1, 1, 1]]}, {}, "has boxes of 6 numbers, but its target's have 4"),
        ({}, {"matched": [1]}, {}, "has matched of the shape (1,); expected (1, 10)"),
        ({}, {"matched": [0.7]}, {"iou": 0.5}, "has other values in matched"),
        ({"labels": [1]}, {"matched": [1]}, {"iou": 0.5}, "has more matches of a class than its target has objects"),
        ({}, {}, {"iou": 50}, "iou is 50"),
        ({}, {}, {"num_classes": 101}, "num_classes is 101"),
    ],
)
def test_bad_arrays(target, prediction, options, message):
    with pytest.raises(ValueError, match=f"^umbel.metrics.mean_average_precision: .*{re.escape(message)}"):
        metrics.mean_average_precision([TARGET | target], [PREDICTION | prediction], **{"num_classes": 2, **options})


@pytest.mark.parametrize(
    ("targets", "predictions", "message"),
    [
        ([TARGET], [], "there are 1 targets and 0 predictions"),
        (TARGET, PREDICTION, "must be lists"),
        ([BOX], [PREDICTION], "is of type list"),
        ([PREDICTION], [TARGET], "has no 'scores'"),
    ],
)
def test_bad_lists(targets, predictions, message):
    with pytest.raises(ValueError, match=message):
        measure(targets, predictions)
