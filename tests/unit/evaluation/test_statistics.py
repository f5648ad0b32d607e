"""The estimates of an evaluation job, against independent libraries on the pooled rows, and their coverage."""

from functools import partial

import numpy as np
import pytest
import statsmodels.api as sm
from scipy import integrate, stats
from scipy.special import expit, logit
from sklearn.metrics import brier_score_loss, confusion_matrix, roc_auc_score

from umbel import metrics
from umbel.aggregation.metric_total import MetricTotal
from umbel.report.validation.curves import Threshold, list_score_groups
from umbel.report.validation.estimates import explain_gaps
from umbel.sdk.metric_kinds.intervals import compute_t_quantile

from .releasing import make_job, release, split, to_message

RANDOM = np.random.default_rng(0)
RISK = expit(RANDOM.normal(-1, 1.3, 1500))
ILL = (RANDOM.random(1500) < expit(0.4 + 0.8 * logit(RISK))).astype(int)
OLD = expit(logit(RISK) + RANDOM.normal(size=1500)).round(1)  # with ties
with_and_without_masks = pytest.mark.parametrize("masks", ["", "Everyone"])


def t_interval(values) -> tuple:
    return np.mean(values), *stats.ttest_1samp(values, 0).confidence_interval()


@with_and_without_masks
@pytest.mark.parametrize("risk", [RISK, expit(3 * logit(RISK) + 9)], ids=["usual", "badly calibrated"])
def test_calibration(masks, risk):
    found = release(split(metrics.auc, ILL, risk), masks=masks, simulated=True)
    slope = sm.Logit(ILL, sm.add_constant(logit(risk))).fit(disp=0)
    intercept = sm.GLM(ILL, np.ones(len(ILL)), sm.families.Binomial(), offset=logit(risk)).fit()
    events = sm.GLM(ILL, np.ones(len(ILL)), sm.families.Poisson()).fit(cov_type="HC0")
    expected = {
        "calibration_slope": (slope.params[1], *slope.conf_int()[1]),
        "calibration_intercept": (intercept.params[0], *intercept.conf_int()[0]),
        "observed_expected": np.exp([events.params[0], *events.conf_int()[0]]) / risk.mean(),
        "brier": (brier_score_loss(ILL, risk), *t_interval((ILL - risk) ** 2)[1:]),
    }
    for statistic, numbers in expected.items():
        assert found.estimate("m", statistic) == pytest.approx(numbers, abs=0.001), statistic


@pytest.mark.parametrize(
    ("scores", "reason"),
    [
        (np.append(RISK[1:], 0), "calibration slope or calibration intercept: a score is exactly 0 or 1"),
        (np.append(RISK[1:], 1), "calibration slope or calibration intercept: a score is exactly 0 or 1"),
        ((ILL + RISK) / 2, "calibration slope or calibration intercept: the scores separate"),
        ((1 - ILL + RISK) / 2, "calibration slope or calibration intercept: the scores separate"),
        (0 * RISK + 0.3, "calibration slope: all scores are equal"),
        (logit(RISK), "calibration: the scores are not probabilities"),
    ],
)
def test_an_undefined_statistic_has_a_reason(scores, reason):
    gap, *_ = explain_gaps(release(split(metrics.auc, ILL, scores)).record)
    assert gap.startswith(f"m has no {reason}")


def test_thresholds_and_net_benefit():
    risk = RISK.round(3)
    (groups,) = list_score_groups(release(split(metrics.auc, ILL, risk), privacy={"minExamples": 1}).record.external)
    assert len(groups.thresholds()) > 10
    for cut in groups.thresholds():
        treated = risk >= cut.cutoff
        (tn, fp), (fn, tp) = confusion_matrix(ILL, treated)
        for rate, (right, wrong) in zip(cut.rates(), [(tp, fn), (tn, fp), (tp, fp), (tn, fn)], strict=True):
            interval = sm.stats.proportion_confint(right, right + wrong, method="wilson")
            assert rate == pytest.approx((right / (right + wrong), *interval))
        benefits = treated * (ILL - cut.cutoff) / (1 - cut.cutoff)
        assert cut.net_benefit()[1:] == pytest.approx(t_interval(benefits), abs=1e-4)


def test_both_areas_and_both_roles_share_their_groups():
    auc, precision = (release(split(f, ILL, RISK)).record.external for f in (metrics.auc, metrics.average_precision))
    assert auc.pooled["m"]["groups"] == precision.pooled["m"]["groups"]
    training = release(split(metrics.auc, ILL, RISK), role="Train").record
    assert training.pooled["m"]["groups"] == auc.pooled["m"]["groups"]


@pytest.mark.parametrize(("events", "is_published"), [(10, False), (11, True)])
@pytest.mark.parametrize(("measure", "role"), [(metrics.auc, "Evaluate"), (metrics.stratified_auc, "Train")])
def test_a_rare_outcome_withholds_everything(events, is_published, measure, role):
    ill = np.isin(np.arange(1500), 140 * np.arange(events))
    record = release(split(measure, ill, RISK), role=role).record
    assert bool((record.external or record).pooled) == is_published


@with_and_without_masks
def test_a_mean_has_a_t_interval(masks):
    values = 1e9 + RISK  # their squares alone would lose the variance

    def in_batches(values):
        totals = metrics.Totals()
        for batch in np.array_split(values, 7):
            totals.add({"m": metrics.mean(batch)})
        return totals.result()["m"]

    mean, low, _ = t_interval(RISK)
    half_width = float(f"{mean - low:.2g}")
    for measure in (metrics.mean, in_batches):
        found = np.array(release(split(measure, values), masks=masks, simulated=True).estimate()) - 1e9
        assert found == pytest.approx([mean, mean - half_width, mean + half_width], abs=1e-5)


@with_and_without_masks
@pytest.mark.parametrize("odd", [(100, metrics.mean(RISK[:50], counts=2)), (20, metrics.mean(RISK[:21]))])
def test_one_silo_with_dependent_values_removes_the_interval(masks, odd):
    found = release([*split(metrics.mean, RISK), (odd[0], {"m": odd[1]})], masks=masks)
    assert found.estimate()[1:] == (None, None)
    assert not masks or found.unmasked.sums["m"].squares is None


def test_a_training_job_sends_no_squares():
    sent = to_message(make_job(3, role="Train"), 2, {"m": metrics.mean([1, 3])})
    assert [field.name for field, _ in sent.pooled["m"].ListFields()] == ["kind", "keys", "values"]


@pytest.mark.parametrize("degrees", [1, 10, 2000, 2001, 10**7])
def test_t_quantiles(degrees):
    assert compute_t_quantile(degrees) == pytest.approx(stats.t.ppf(0.975, degrees), rel=1e-9)


@with_and_without_masks
@pytest.mark.parametrize("scores", [[RISK], [RISK, OLD], [OLD, RISK]], ids=["one", "better", "worse"])
def test_stratified_auc(masks, scores):
    value = variance = 0
    for rows in np.array_split(np.arange(len(ILL)), 3):
        ill = ILL[rows] == 1
        weight = ill.sum() / ILL.sum()
        pairs = 0
        for sign, score in zip((1, -1), scores, strict=False):
            value += sign * weight * roc_auc_score(ill, score[rows])
            pairs += sign * np.heaviside(np.subtract.outer(score[rows][ill], score[rows][~ill]), 0.5)
        variance += weight**2 * (stats.sem(pairs.mean(0)) ** 2 + stats.sem(pairs.mean(1)) ** 2)
    offsets = 1.96 * np.sqrt(variance) * np.array([0, -1, 1])
    expected = value + offsets if len(scores) == 2 else expit(logit(value) + offsets / value / (1 - value))
    one_event = metrics.stratified_auc(np.arange(20) == 0, *(score[:20] for score in scores))
    found = release([*split(metrics.stratified_auc, ILL, *scores), (20, {"m": one_event})], masks=masks)
    assert found.estimate() == pytest.approx(expected, abs=0.0006)
    assert all(round(number, 3) == number for number in found.estimate())
    assert found.record.external.omitted == {"m": 1}


def test_a_silo_rounds_its_stratified_sums_and_sends_them_once():
    value = metrics.stratified_auc([0, 0, 0, 1, 1], [1, 2, 4, 3, 5])  # 5/6, with the variance 1/18
    assert value == pytest.approx(5 / 6)
    assert value.cells == {0: 2, 1: 3, 2: 53 / 32, 3: 228 / 1024}
    totals = metrics.Totals()
    totals.add({"m": value})
    with pytest.raises(ValueError, match="call stratified_auc once"):
        totals.add({"m": value})


@pytest.mark.parametrize(
    "measure",
    [
        *(getattr(metrics, name) for name in ("auc", "average_precision", "f1", "iou", "rmse", "r2", "stratified_auc")),
        partial(metrics.auc, label="macro"),
        partial(metrics.recall, multilabel=True),
        partial(metrics.dice_by_case, num_classes=2),
        partial(metrics.concordance, []),
        partial(metrics.by_subgroup, metrics.auc, groups={"g": []}),
    ],
)
def test_an_empty_selection_has_no_value(measure):
    assert np.isnan(measure([], []))
    assert not measure([], []).cells


def test_the_intervals_cover_the_truth():
    """A marker is N(0, 1) in the healthy and N(1, 1) in the ill, who are 30 %. The model knows the true risk."""

    def risk_of(marker):
        return expit(marker - 0.5 + logit(0.3))

    def pool(measure, *arrays):
        total = MetricTotal()
        for examples, values in split(measure, *arrays):
            total.add_pooled(examples, values["m"], {})
        return total.details(11, at_test_silos=True)

    auc = stats.norm.cdf(0.5**0.5)
    truths = {
        "calibration_slope": 1,
        "calibration_intercept": 0,
        "observed_expected": 1,
        "brier": 0.3 * integrate.quad(lambda x: (1 - risk_of(x)) * stats.norm.pdf(x - 1), -9, 9)[0],
        "mean": 0.3,
        "stratified": auc,
        "difference": auc - stats.norm.cdf(0.5),
        "net benefit": 0.3 * (stats.norm.cdf(0.5) - stats.norm.sf(0.5)),
    }
    random = np.random.default_rng(1)
    covered = []
    for _ in range(400):
        ill = random.random(300) < 0.3
        marker = random.normal(ill)
        statistics = pool(metrics.auc, ill, risk_of(marker))["statistics"]
        intervals = {name: found["interval"] for name, found in statistics.items()}
        intervals["mean"] = pool(metrics.mean, marker)["interval"]
        intervals["stratified"] = pool(metrics.stratified_auc, ill, marker)["interval"]
        intervals["difference"] = pool(metrics.stratified_auc, ill, marker, random.normal(marker))["interval"]
        intervals["net benefit"] = Threshold(0.3, *np.bincount(2 * (marker < 0.5) + ~ill)).net_benefit()[2:]
        covered.append([intervals[name][0] <= truth <= intervals[name][1] for name, truth in truths.items()])
    coverage = dict(zip(truths, np.mean(covered, axis=0), strict=True))
    assert coverage == pytest.approx(dict.fromkeys(truths, 0.95), abs=0.033)  # three standard errors
