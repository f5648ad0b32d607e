"""Made-up detections, and their mAP according to pycocotools."""

import contextlib
import io
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from pycocotools.coco import COCO
from pycocotools.cocoeval import COCOeval
from scipy.special import expit

Arrays = Mapping[str, Any]


def make_images(
    seed: int, count: int, classes: int, *, false_alarms: int = 6, center: float = 0.0, spread: float = 1.5
) -> tuple[list[Arrays], list[Arrays]]:
    """Returns targets and predictions, with missed objects, duplicates, crowds and empty images.

    Corners are integers, so that overlaps tie and hit thresholds exactly. ``center`` and ``spread`` move the logits.
    """
    random = np.random.default_rng(seed)
    targets, predictions = [], []
    for _ in range(count):
        objects = random.integers(15) * (random.random() > 0.1)
        corners = random.integers(0, 120, (objects, 2))
        boxes = np.hstack([corners, corners + random.integers(20, 60, (objects, 2))])
        labels = random.integers(classes, size=objects)
        targets.append({"boxes": boxes, "labels": labels, "iscrowd": random.random(objects) < 0.03})
        seen = np.repeat(np.arange(objects), random.poisson(1.2, objects))
        invented = random.integers(2 * false_alarms + 1)
        corners = random.integers(0, 120, (invented, 2))
        found = np.vstack([boxes[seen] + random.integers(-4, 5, (len(seen), 4)), np.hstack([corners, corners + 40])])
        logits = random.normal(-1.5, 1, len(found)) + 2 * (np.arange(len(found)) < len(seen))
        found_labels = np.append(labels[seen], random.integers(classes, size=invented))
        predictions.append({"boxes": found, "labels": found_labels, "scores": expit(center + spread * logits)})
    return targets, predictions


def to_coco(images: Sequence[Arrays], classes: int) -> COCO:
    annotations = []
    for number, image in enumerate(images):
        labels = np.asarray(image["labels"]).tolist()
        crowds, scores = (np.asarray(image.get(key, [0] * len(labels))).tolist() for key in ("iscrowd", "scores"))
        for (x, y, right, bottom), label, crowd, score in zip(
            np.asarray(image["boxes"], float).tolist(), labels, crowds, scores, strict=True
        ):
            box = {"bbox": [x, y, right - x, bottom - y], "area": (right - x) * (bottom - y), "iscrowd": int(crowd)}
            annotations.append(
                {"id": len(annotations) + 1, "image_id": number, "category_id": label, "score": score} | box
            )
    coco = COCO()
    coco.dataset = {
        "images": [{"id": number} for number in range(len(images))],
        "categories": [{"id": label} for label in range(classes)],
        "annotations": annotations,
    }
    with contextlib.redirect_stdout(io.StringIO()):
        coco.createIndex()
    return coco


def evaluate_coco(truth: COCO, found: COCO) -> COCOeval:
    """Evaluates only what the mAP needs: objects of all sizes, and 100 detections."""
    evaluation = COCOeval(truth, found, "bbox")
    evaluation.params.areaRng, evaluation.params.maxDets = [[0, 1e10]], [100]
    with contextlib.redirect_stdout(io.StringIO()):
        evaluation.evaluate()
        evaluation.accumulate()
    return evaluation


def coco_map(targets: Sequence[Arrays], predictions: Sequence[Arrays], classes: int) -> tuple[float, float]:
    """Returns mAP and mAP@50."""
    precisions = evaluate_coco(to_coco(targets, classes), to_coco(predictions, classes)).eval["precision"]
    return float(precisions[precisions > -1].mean()), float(precisions[0][precisions[0] > -1].mean())
