"""Compares the processor time of a silo's metrics with scikit-learn's, and shows how they scale.

python benchmarks/pooled_metrics.py [--rows 1000000] [--repeats 7]
python benchmarks/pooled_metrics.py --detection  # a detector's mAP against pycocotools: time, size and error
"""

import argparse
import sys
import time
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from scipy.special import expit
from sklearn.metrics import roc_auc_score

from umbel import metrics
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import valid_metrics
from umbel.wire import umbel_pb2 as pb

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))
import detections  # type: ignore[import-not-found]

SCORES = {"ordinary scores": (0, 1.5), "near 0": (-7, 0.5), "near 1": (9, 0.5), "all near 0.01": (-4.6, 0.05)}

Work = Callable[[], object]


def make_cases(rows: int) -> dict[str, tuple[Work, Work]]:
    """Returns Umbel's call and scikit-learn's for each case."""
    random = np.random.default_rng(0)
    ill = (random.random(rows) < 0.2).astype(int)
    new, old = (expit(random.normal(shift * ill - 2)) for shift in (1.5, 1))
    groups = {"sex": random.choice(["female", "male"], rows), "age": random.choice(["<40", "40-64", "65+"], rows)}
    findings = (random.random((rows // 10, 14)) < 0.1).astype(int)
    scores = expit(random.normal(1.5 * findings - 2))

    def one_auc() -> object:
        return roc_auc_score(ill, new)

    return {
        "auc": (lambda: metrics.auc(ill, new), one_auc),
        "auc by two variables": (lambda: metrics.by_subgroup(metrics.auc, ill, new, groups=groups), one_auc),
        "paired stratified_auc": (
            lambda: metrics.stratified_auc(ill, new, minus=old),
            lambda: (one_auc(), roc_auc_score(ill, old)),
        ),
        "14 labels, a tenth of the rows": (
            lambda: metrics.auc(findings, scores, multilabel=True),
            lambda: roc_auc_score(findings, scores),
        ),
    }


def measure_seconds(work: Work) -> float:
    start = time.process_time()
    work()
    return time.process_time() - start


def measure_peak(work: Work) -> int:
    tracemalloc.start()
    work()
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return peak


def measure_maps(targets: Any, predictions: Any, classes: int = 80) -> dict[str, float]:
    return {
        name: metrics.mean_average_precision(targets, predictions, num_classes=classes, iou=iou)
        for name, iou in (("map", None), ("map50", 0.5))
    }


def count_bytes(measured: dict[str, float]) -> int:
    """Returns the size of a request with these metrics, all of which have to count."""
    sent, remarks = valid_metrics(measured, dict.fromkeys(measured, (0, 1)), "evaluate")
    assert not remarks, remarks
    return sum(pb.Cells(**value.to_message()).ByteSize() for value in sent.values() if isinstance(value, Pooled))


def pool_maps(targets: Any, predictions: Any, classes: int, parts: int) -> dict[str, float]:
    totals = metrics.Totals()
    for part in range(parts):
        totals.add(measure_maps(targets[part::parts], predictions[part::parts], classes))
    return totals.result()


def compare_detection_speed() -> None:
    many = detections.make_images(0, 50_000, 80, false_alarms=85)
    few = [images[:5000] for images in many]
    sets = [detections.to_coco(images, 80) for images in few]
    reference = measure_seconds(lambda: detections.evaluate_coco(*sets))
    results: list[dict[str, float]] = []
    small = measure_seconds(lambda: results.append(measure_maps(*few)))
    large = measure_seconds(lambda: results.append(measure_maps(*many)))
    batched = measure_seconds(lambda: pool_maps(few[0], few[1], 80, parts=5000 // 8))
    error = np.abs(np.subtract(list(results[0].values()), detections.coco_map(*few, 80))).max()
    print(f"mAP and mAP@50 of 5,000 images and 80 classes: {small:.1f} s, {small / reference:.2f} of pycocotools' time")
    print(f"in batches of 8: {batched / reference:.2f} of that time; difference from pycocotools: {error:.5f}")
    print(f"ten times the images take {large / small:.1f} times as long")
    print("sent for 5,000 and 50,000 images:", " and ".join(f"{count_bytes(each) / 1e6:.2f} MB" for each in results))


def compare_detection_values() -> None:
    print(f"{'classes':8}{''.join(f'{name:>18}' for name in SCORES)}")
    for classes in (1, 3, 20, 80):
        errors: dict[str, float] = dict.fromkeys(SCORES, 0)
        for seed, count in enumerate((60, 60, 60, 400)):
            wanted = detections.coco_map(*detections.make_images(seed, count, classes), classes)
            for name, (center, spread) in SCORES.items():  # which keep their order, and so their true mAP
                targets, predictions = detections.make_images(seed, count, classes, center=center, spread=spread)
                pooled = pool_maps(targets, predictions, classes, parts=3)
                errors[name] = max(errors[name], np.abs(np.subtract(list(pooled.values()), wanted)).max())
        print(f"{classes:<8}{''.join(f'{error:18.4f}' for error in errors.values())}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--repeats", type=int, default=7)
    parser.add_argument("--detection", action="store_true")
    options = parser.parse_args()
    if options.detection:
        compare_detection_speed()
        compare_detection_values()
        return
    smaller = make_cases(options.rows // 10)
    print(f"{'':32}{'of scikit-learn':>16}{'time for 10x':>14}{'memory for 10x':>16}")
    for name, (ours, theirs) in make_cases(options.rows).items():
        tenth, _ = smaller[name]
        runs = [[measure_seconds(work) for work in (ours, theirs, tenth)] for _ in range(options.repeats)]
        own, reference, small = np.median(runs, axis=0)
        print(f"{name:32}{own / reference:16.2f}{own / small:14.1f}{measure_peak(ours) / measure_peak(tenth):16.1f}")


if __name__ == "__main__":
    main()
