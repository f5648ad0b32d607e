"""Metrics of the pooled data, such as the AUC over all silos. Return them from `evaluate` unchanged.

The mean of the silos' AUCs or F1 scores can be far from the value on all data together. So with these functions a silo
sends counts and sums, and the server computes the metric from their totals. In the silo, the result is a float with the
value on that silo's data.

Labels and predictions may be lists, arrays or tensors. Classes are the integers from 0 to 1023. Each function raises
ValueError for input that it cannot measure. A metric of no examples is NaN, and the silo does not count toward it.
"""

from collections.abc import Callable, Mapping
from typing import Any

from umbel.sdk import metric_counts
from umbel.sdk.metric_counts import CurveLabel, Label
from umbel.sdk.metric_kinds.registry import get_kind
from umbel.sdk.pooled import BatchTotal, Pooled

__all__ = [
    "Totals",
    "auc",
    "average_precision",
    "bleu",
    "by_subgroup",
    "concordance",
    "dice",
    "dice_by_case",
    "f1",
    "iou",
    "iou_by_case",
    "mean",
    "mean_average_precision",
    "perplexity",
    "precision",
    "r2",
    "ratio",
    "recall",
    "rmse",
    "stratified_auc",
]


class Totals:
    """Running totals of pooled metrics, for data that is measured batch by batch or scan by scan.

    It keeps only counts and sums, so its memory does not grow with the data, and the scans may differ in shape.

    Example:
        >>> totals = umbel.metrics.Totals()
        >>> for labels, predictions in [([1, 0], [1, 0]), ([1, 1, 1], [1, 0, 0])]:
        ...     totals.add({"recall": umbel.metrics.recall(labels, predictions)})
        >>> totals.result()  # 2 of all 4 positives, and not the mean of 1 and 1/3
        {'recall': 0.5}
    """

    def __init__(self) -> None:
        self._totals: dict[str, BatchTotal] = {}

    def add(self, metrics: Mapping[str, float]) -> None:
        """Adds the metrics of one batch.

        Args:
            metrics: Results of the functions of `umbel.metrics`, unchanged and by name.
        """
        checked: dict[str, Pooled] = {}
        for name, value in metrics.items():
            if not isinstance(value, Pooled):
                remedy = "pass the unmodified result of an umbel.metrics function, such as mean(loss, counts=len(y))"
                raise metric_counts.input_error("Totals.add", f"{name} is a plain {type(value).__name__}; {remedy}")
            if name in self._totals and (fault := _find_conflict(self._totals[name], value)):
                raise metric_counts.input_error("Totals.add", f"{name} {fault}")
            checked[name] = value
        for name, value in checked.items():
            total = self._totals.get(name)
            if total is None or not total.sums:  # an empty batch may not know its classes
                self._totals[name] = BatchTotal(value.kind, drops_values=bool(total and total.drops_values))
            self._totals[name].add(value)

    def result(self) -> dict[str, float]:
        """Returns the metrics of everything that was added, for `evaluate` to return."""
        return {name: total.result() for name, total in self._totals.items()}


def _find_conflict(total: BatchTotal, batch: Pooled) -> str:
    """Returns why a further batch cannot be added to a total, or an empty string."""
    if not get_kind(batch.kind).is_additive:
        return f"would lack the pairs across batches; collect all rows, and call {batch.kind.partition(':')[0]} once"
    if total.sums and batch.cells and total.kind != batch.kind:
        return f"was {total.kind} and is now {batch.kind}; use the same metric for all batches"
    if total.subgroups.keys() != batch.subgroups.keys():
        return "has different subgroup variables than before; pass the same variables to by_subgroup in every batch"
    return ""


def mean(values: Any, counts: Any = 1) -> float:
    """Returns the mean of all silos' values, such as a distance for each scan or a loss for each token.

    A silo's weight is its number of values, whatever its number of examples. In an evaluation job, a mean of at most
    one value for each example gets a t interval, so ``mean(a - b)`` is a paired comparison.

    Args:
        values: The values. NaNs are left out.
        counts: If a value is itself a mean, such as the loss of a batch, the number of values behind it. Give one
            integer, or one for each value. A value other than 0 or NaN with a count of 0 fails the job, since it would
            be lost; for a rate, use `ratio`. Booleans select the values that count.

    Example:
        >>> umbel.metrics.mean([1.0, 5.0], counts=[3, 1])
        2.0
    """
    return metric_counts.mean(values, counts)


def perplexity(losses: Any, counts: Any = 1) -> float:
    """Returns a language model's perplexity: the exponential of the mean loss over all silos' tokens.

    Args:
        losses: The cross-entropy of each token, with the natural logarithm. NaNs are left out.
        counts: If a loss is the mean of a text or a batch, its number of label tokens. Give one integer, or one for
            each loss.

    Example:
        >>> round(umbel.metrics.perplexity(np.log([2.0, 16.0]), counts=[2, 1]), 6)  # the cube root of 2 × 2 × 16
        4.0
    """
    return metric_counts.perplexity(losses, counts)


def ratio(numerators: Any, denominators: Any) -> float:
    """Returns the sum of all silos' numerators over the sum of their denominators, such as a word error rate.

    Args:
        numerators: The numerator of each example, such as its wrong words, or their total.
        denominators: The denominator of each example, such as the words of its reference, or their total. It may be 0,
            as for a silent clip, whose errors still count. The privacy thresholds count the examples whose denominator
            is not 0. A single number counts as that many examples, so pass even one example's value in a list.

    Example:
        >>> umbel.metrics.ratio([1, 0, 2], [4, 8, 0])  # 3 errors in 12 words
        0.25
    """
    return metric_counts.ratio(numerators, denominators)


def bleu(references: Any, outputs: Any, *, tokenize: str = "13a") -> float:
    """Returns sacrebleu's BLEU of all silos' texts, from 0 to 100. The silos need the package sacrebleu.

    Args:
        references: The right text of each example, or a list of right texts, which None may pad.
        outputs: The model's text for each example.
        tokenize: The name of one of sacrebleu's tokenizers, such as ``"zh"`` for Chinese.

    Example:
        >>> round(umbel.metrics.bleu(["take one tablet a day"], ["take one tablet a week"]), 1)
        66.9
    """
    from umbel.sdk.bleu_counts import measure_bleu

    return measure_bleu(references, outputs, tokenize)


def mean_average_precision(targets: Any, predictions: Any, *, num_classes: int, iou: float | None = None) -> float:
    """Returns a detector's mAP on all silos' images, as COCO defines it. Missed objects lower it.

    It is the mean over the classes that have an object in any silo. Images without objects or detections count too.

    Args:
        targets: A dict for each image, as for torchvision's detectors: ``boxes`` with the corners (x1, y1, x2, y2), or
            six numbers in 3D, ``labels``, and optionally ``iscrowd``. ``BoundingBoxes`` are read in their format.
        predictions: A dict for each image, with ``boxes``, ``labels``, and ``scores`` from 0 to 1. The 100 highest
            scores of each class count. If another library has matched the detections, such as masks, give ``matched``
            in place of all boxes. It has a row for each detection and a column for each threshold, with 1 for right,
            0 for wrong and -1 for ignored.
        num_classes: A number above every label, up to 100.
        iou: The overlap that a right detection needs, such as 0.5 for mAP@50. By default, the result is the mean over
            the ten thresholds from 0.5 to 0.95.

    Example:
        >>> target = {"boxes": [[0, 0, 10, 10], [20, 20, 30, 30]], "labels": [0, 1]}
        >>> prediction = {"boxes": [[0, 0, 10, 9]], "labels": [0], "scores": [0.9]}  # misses class 1
        >>> umbel.metrics.mean_average_precision([target], [prediction], num_classes=2, iou=0.5)
        0.5
    """
    from umbel.sdk.detection_counts import measure_detections

    return measure_detections(targets, predictions, num_classes, iou)


def precision(labels: Any, predictions: Any, label: Label = None, *, multilabel: bool = False) -> float:
    """Returns the precision: the share of a class's predictions that are right.

    Args:
        labels: The true class of each example.
        predictions: The predicted class of each example.
        label: The class to measure, ``"macro"`` for the mean over all classes that occur, or ``"foreground"`` for that
            mean without class 0. By default it is class 1, and only the classes 0 and 1 may occur.
        multilabel: Whether both arrays have a column for each label. The result is then the macro average over the
            labels that have a positive example in any silo.

    Example:
        >>> umbel.metrics.precision([1, 1, 1, 0], [1, 1, 1, 1])
        0.75
    """
    return metric_counts.by_class("precision", labels, predictions, label, multilabel=multilabel)


def recall(labels: Any, predictions: Any, label: Label = None, *, multilabel: bool = False) -> float:
    """Returns the recall: the share of a class's examples that are found. With ``label=0`` it is the specificity.

    Args:
        labels: The true class of each example.
        predictions: The predicted class of each example.
        label: The class to measure, ``"macro"`` for the mean over all classes that occur, or ``"foreground"`` for that
            mean without class 0. By default it is class 1, and only the classes 0 and 1 may occur.
        multilabel: Whether both arrays have a column for each label. The result is then the macro average over the
            labels that have a positive example in any silo.

    Example:
        >>> umbel.metrics.recall([1, 1, 0, 0], [1, 0, 0, 0])
        0.5
    """
    return metric_counts.by_class("recall", labels, predictions, label, multilabel=multilabel)


def f1(labels: Any, predictions: Any, label: Label = None, *, multilabel: bool = False) -> float:
    """Returns the F1 score: the harmonic mean of precision and recall.

    Args:
        labels: The true class of each example.
        predictions: The predicted class of each example.
        label: The class to measure, ``"macro"`` for the mean over all classes that occur, or ``"foreground"`` for that
            mean without class 0. By default it is class 1, and only the classes 0 and 1 may occur.
        multilabel: Whether both arrays have a column for each label. The result is then the macro average over the
            labels that have a positive example in any silo.

    Example:
        >>> umbel.metrics.f1([1, 1, 1, 0], [1, 1, 0, 0])  # the precision is 1, and the recall 2/3
        0.8
    """
    return metric_counts.by_class("f1", labels, predictions, label, multilabel=multilabel)


def dice(labels: Any, predictions: Any, label: Label = None) -> float:
    """Returns the Dice coefficient over all pixels of all images.

    Args:
        labels: The true class of each pixel. Channels are not told from other axes, so for masks with a channel for
            each region, measure each channel by itself, or use `dice_by_case`.
        predictions: The predicted class of each pixel.
        label: The class to measure, ``"macro"`` for the mean over all classes that occur, or ``"foreground"`` for that
            mean without class 0. By default it is class 1, and only the classes 0 and 1 may occur.

    Example:
        >>> umbel.metrics.dice([[1, 1], [0, 0]], [[1, 0], [1, 0]])
        0.5
    """
    return metric_counts.by_class("dice", labels, predictions, label)


def iou(labels: Any, predictions: Any, label: Label = None) -> float:
    """Returns the intersection over union, over all pixels of all images.

    Args:
        labels: The true class of each pixel.
        predictions: The predicted class of each pixel.
        label: The class to measure, ``"macro"`` for the mean over all classes that occur, or ``"foreground"`` for that
            mean without class 0. By default it is class 1, and only the classes 0 and 1 may occur.

    Example:
        >>> umbel.metrics.iou([[1, 1], [1, 0]], [[1, 1], [0, 1]])
        0.5
    """
    return metric_counts.by_class("iou", labels, predictions, label)


def dice_by_case(
    labels: Any,
    predictions: Any,
    *,
    num_classes: int,
    label: int | None = None,
    include_background: bool = True,
    ignore_empty: bool = True,
) -> float:
    """Returns the mean of each case's Dice coefficient over all silos' cases, as MONAI's `DiceMetric` defines it.

    Args:
        labels: The true masks, with the axes (cases, channels, ...). They have either one channel of class indices, or
            ``num_classes`` channels of zeros and ones, which may overlap.
        predictions: The predicted masks, in either of these forms.
        num_classes: The number of classes, including the background.
        label: The class to measure. By default, a case's value is the mean over its classes.
        include_background: Whether that mean includes class 0.
        ignore_empty: Whether a class counts only in the cases whose labels have it. Otherwise it counts in the other
            cases as 1 if it is not predicted either, and as 0 if it is.

    Example:
        >>> labels, predictions = [[[1, 1, 0, 0]], [[1, 1, 0, 0]]], [[[1, 1, 0, 0]], [[1, 0, 1, 0]]]
        >>> umbel.metrics.dice_by_case(labels, predictions, num_classes=2, label=1)  # the mean of 1 and 0.5
        0.75
    """
    values = metric_counts.by_case(
        "dice_by_case",
        labels,
        predictions,
        classes=num_classes,
        label=label,
        background=include_background,
        ignore_empty=ignore_empty,
    )
    return mean(values)


def iou_by_case(
    labels: Any,
    predictions: Any,
    *,
    num_classes: int,
    label: int | None = None,
    include_background: bool = True,
    ignore_empty: bool = True,
) -> float:
    """Returns the mean of each case's intersection over union over all silos' cases, as MONAI's `MeanIoU` does.

    Args:
        labels: The true masks, with the axes (cases, channels, ...). They have either one channel of class indices, or
            ``num_classes`` channels of zeros and ones, which may overlap.
        predictions: The predicted masks, in either of these forms.
        num_classes: The number of classes, including the background.
        label: The class to measure. By default, a case's value is the mean over its classes.
        include_background: Whether that mean includes class 0.
        ignore_empty: Whether a class counts only in the cases whose labels have it. Otherwise it counts in the other
            cases as 1 if it is not predicted either, and as 0 if it is.

    Example:
        >>> labels, predictions = [[[1, 1, 0, 0]], [[1, 1, 0, 0]]], [[[1, 1, 0, 0]], [[1, 0, 0, 0]]]
        >>> umbel.metrics.iou_by_case(labels, predictions, num_classes=2, label=1)  # the mean of 1 and 0.5
        0.75
    """
    values = metric_counts.by_case(
        "iou_by_case",
        labels,
        predictions,
        classes=num_classes,
        label=label,
        background=include_background,
        ignore_empty=ignore_empty,
    )
    return mean(values)


def auc(labels: Any, scores: Any, label: CurveLabel = None, *, multilabel: bool = False) -> float:
    """Returns the area under the ROC curve.

    Args:
        labels: The true class of each example. Without ``label``, that is 0 or 1.
        scores: Without ``label``, the probability or logit of class 1. With it, a column of probabilities for each of
            up to 100 classes.
        label: The class to measure against all others, ``"macro"`` for the mean over the classes that occur, or
            ``"weighted"`` for that mean weighted by their sizes.
        multilabel: Whether both arrays have a column for each label. The result is then the macro average over the
            labels that have a positive example in any silo.

    Example:
        >>> umbel.metrics.auc([0, 1, 0, 1], [0.2, 0.3, 0.6, 0.9])  # 3 of the 4 pairs are in the right order
        0.75
    """
    return metric_counts.area("auc", labels, scores, label, multilabel=multilabel)


def stratified_auc(labels: Any, scores: Any, minus: Any = None) -> float:
    """Returns the center-adjusted AUC: the mean of the silos' own AUCs, weighted by their positive examples.

    Unlike `auc`, it does not reward a model for telling hospitals apart. A silo needs two examples of each class to
    count. Give all of its rows at once.

    Args:
        labels: The true class of each example, 0 or 1.
        scores: The probability or logit of class 1.
        minus: A second model's scores for the same examples. The result is then the paired difference of the AUCs.

    Example:
        >>> umbel.metrics.stratified_auc([0, 1, 0, 1], [0.2, 0.7, 0.6, 0.9], minus=[0.2, 0.3, 0.6, 0.9])
        0.25
    """
    return metric_counts.stratified_auc(labels, scores, minus)


def average_precision(labels: Any, scores: Any, label: CurveLabel = None, *, multilabel: bool = False) -> float:
    """Returns the area under the precision-recall curve, without interpolation.

    Args:
        labels: The true class of each example. Without ``label``, that is 0 or 1.
        scores: Without ``label``, the probability or logit of class 1. With it, a column of probabilities for each of
            up to 100 classes.
        label: The class to measure against all others, ``"macro"`` for the mean over the classes that occur, or
            ``"weighted"`` for that mean weighted by their sizes.
        multilabel: Whether both arrays have a column for each label. The result is then the macro average over the
            labels that have a positive example in any silo.

    Example:
        >>> umbel.metrics.average_precision([1, 0, 0, 1], [0.2, 0.3, 0.6, 0.9])  # the mean of 1/1 and 2/4
        0.75
    """
    return metric_counts.area("average_precision", labels, scores, label, multilabel=multilabel)


def concordance(times: Any, events: Any, risks: Any, minus: Any = None) -> float:
    """Returns Harrell's concordance index: the share of pairs in which the earlier event has the higher risk.

    It pools the pairs within each silo. Pairs across silos are not counted, so it can differ from the index of all rows
    together. Equal risks count half, and two events at the same time are no pair. Give all of a silo's rows at once.
    In an evaluation job it gets a confidence interval.

    Args:
        times: The time of each example's event or censoring.
        events: 1 or True for an event, and 0 or False for a censored example.
        risks: The predicted risk of each example, such as a log hazard. Negate a predicted time of survival.
        minus: A second model's risks for the same examples. The result is then the paired difference of the indices.

    Example:
        >>> umbel.metrics.concordance([2, 5, 7, 9], [1, 0, 1, 0], [0.9, 0.1, 0.3, 0.4])  # 3 of the 4 comparable pairs
        0.75
    """
    return metric_counts.concordance(times, events, risks, minus)


def rmse(targets: Any, predictions: Any) -> float:
    """Returns the root of the mean squared error.

    Args:
        targets: The true value of each example.
        predictions: The predicted value of each example.

    Example:
        >>> umbel.metrics.rmse([0.0, 0.0], [1.0, 7.0])
        5.0
    """
    metric_counts.require_one_column("rmse", targets)
    return metric_counts.squared_errors("rmse", *metric_counts.flat_pair("rmse", targets, predictions))


def r2(targets: Any, predictions: Any) -> float:
    """Returns the coefficient of determination, R², of one target.

    Args:
        targets: The true value of each example.
        predictions: The predicted value of each example.

    Example:
        >>> umbel.metrics.r2([1.0, 2.0, 3.0], [1.0, 2.0, 4.0])
        0.5
    """
    metric_counts.require_one_column("r2", targets)
    return metric_counts.squared_errors("r2", *metric_counts.flat_pair("r2", targets, predictions))


def by_subgroup(metric: Callable[..., float], *arrays: Any, groups: Mapping[str, Any], **options: Any) -> float:
    """Returns a metric together with its value in each subgroup, for an evaluation job with ``results.subgroups``.

    As a number it is the overall value. The job merges levels that are too small to publish.

    Args:
        metric: A function of this module, other than `stratified_auc` and `concordance`.
        arrays: Its arguments, with one entry for each example.
        groups: Each example's level, by the variable's name. None, NaN and empty strings form the level ``missing``.
            Integers and Booleans match levels such as ``"1"`` and ``"true"``.
        options: The function's keyword arguments.

    Example:
        >>> sex = ["female", "male", "female", None]
        >>> umbel.metrics.by_subgroup(umbel.metrics.recall, [1, 1, 1, 1], [1, 0, 1, 1], groups={"sex": sex})
        0.75
    """
    from umbel.sdk.subgroup_split import measure_subgroups

    return measure_subgroups(metric, arrays, groups, options)
