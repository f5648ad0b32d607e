"""What the calibration plot, the decision curve and the risk distribution draw."""

from xml.etree import ElementTree

import numpy as np
import pytest
import statsmodels.api as sm
from scipy.special import expit, logit

from umbel import metrics
from umbel.report.validation import plot
from umbel.report.validation.calibration_curve import RiskGroup, fit_curve, merge_groups
from umbel.report.validation.curves import draw_curves, list_score_groups

from .releasing import release


def draw(ill: np.ndarray, min_examples: int = 11, **scores: np.ndarray) -> dict[str, plot.Figure]:
    blocks = np.array_split(np.arange(len(ill)), 3)
    silos = [(len(rows), {name: metrics.auc(ill[rows], own[rows]) for name, own in scores.items()}) for rows in blocks]
    results = release(silos, privacy={"minExamples": min_examples}).record.external
    return {figure.name: figure for figure in draw_curves(list_score_groups(results))}


def find_all(figure: plot.Figure, tag: str) -> list[dict[str, str]]:
    """Returns the attributes of such elements inside the plot's area."""
    root = ElementTree.fromstring(f"<svg>{''.join(figure.elements)}</svg>")
    return [element.attrib for element in root.findall(f"g[@clip-path]/{tag}")]


def draw_patients(rows: int, mean_logit: float) -> tuple[np.ndarray, np.ndarray]:
    random = np.random.default_rng(0)
    risk = expit(random.normal(mean_logit, 1.3, rows))
    return random.random(rows) < risk, risk


ILL, RISK = draw_patients(7000, -1.5)


def test_the_calibration_plot_has_ten_points_and_its_table_all_groups():
    figure = draw(ILL, model=RISK, rule=RISK > 0.3)["calibration"]
    assert len(find_all(figure, "circle")) == len(find_all(figure, "line")) == 10
    sizes = {name: [row[1] for row in figure.points if row[0] == name] for name in ("model", "rule")}
    assert len(sizes["model"]) == 20
    assert sum(sizes["model"]) == sum(sizes["rule"]) == 7000


def test_merging_keeps_the_counts_and_weights_the_risks():
    tiny, small, large = RiskGroup(0.2, 11, 0), RiskGroup(0.1, 80, 19), [RiskGroup(0.5, 500, 500)] * 9
    assert merge_groups([small, tiny, *large]) == [pytest.approx((0.11, 91, 19, 2)), *large]
    pairs = merge_groups([RiskGroup(0.3 + step / 100, 30, 20) for step in range(20)])
    assert pairs == [pytest.approx((0.305 + step / 50, 60, 40, 2)) for step in range(10)]


def test_the_curve_of_a_few_groups_is_their_logistic_regression():
    groups = [RiskGroup(0.1, 90, 0), RiskGroup(0.2, 70, 25), RiskGroup(0.5, 60, 30), RiskGroup(0.8, 20, 40)]
    risks, negatives, positives, _ = np.transpose(groups)
    fit = sm.GLM(np.column_stack([positives, negatives]), sm.add_constant(logit(risks)), sm.families.Binomial()).fit()
    predicted, observed = np.transpose(fit_curve(groups, start=0.15, end=0.8))
    assert predicted[[0, -1]] == pytest.approx([0.15, 0.8])
    assert observed == pytest.approx(fit.predict(sm.add_constant(logit(predicted))), abs=0.001)
    assert fit_curve(groups[:2], start=0.1, end=0.2) == []


def test_the_curve_of_many_groups_follows_a_bend():
    """The model is right up to a risk of 0.5, and above it the true logit is half of the predicted one."""

    def true_risk(risk):
        return expit(np.minimum(logit(risk), logit(risk) / 2))

    groups = [RiskGroup(risk, 1000 * (1 - true_risk(risk)), 1000 * true_risk(risk)) for risk in np.arange(1, 20) / 20]
    predicted, observed = np.transpose(fit_curve(groups, start=0.05, end=0.95))
    assert observed == pytest.approx(true_risk(predicted), abs=0.025)  # a straight line is off by 0.06


def test_separated_outcomes_have_a_curve():
    groups = [RiskGroup(step / 9, 50 * (step < 5), 50 * (step >= 5)) for step in range(10)]
    _, observed = np.transpose(fit_curve(groups, start=0, end=1))
    assert observed[[0, -1]] == pytest.approx([0, 1], abs=0.01)


def test_a_rule_has_its_net_benefit_at_every_threshold():
    rule = RISK > 0.3
    _, *rows = draw(ILL, min_examples=1, rule=rule)["decision-curve"].points
    thresholds, benefits = np.transpose([row[1:3] for row in rows])
    assert {0.001, 0.01, 0.25, 0.99} < set(thresholds)
    expected = np.mean(rule & ILL) - np.mean(rule & ~ILL) * thresholds / (1 - thresholds)
    assert benefits == pytest.approx(expected)


def test_the_curves_start_and_end_at_the_points_that_every_model_has():
    figures = draw(ILL, model=RISK)
    _, first, *_, last = figures["roc"].points
    assert (first, last) == (("model", 0, 0, 0, 0), ("model", 1, 1, 1, 1))
    assert figures["decision-curve"].points[1][1:3] == pytest.approx((0, ILL.mean()))


def test_two_risks_are_no_rule():
    _, *rows = draw(ILL, model=np.where(RISK > 0.3, 0.6, 0.1))["decision-curve"].points
    assert len(rows) == 1


@pytest.mark.parametrize(("rows", "mean_logit"), [(300, -1), (7000, -1.5), (7000, -5), (100_000, -5.4)])
@pytest.mark.parametrize("is_rule", [False, True])
def test_the_risk_distribution_has_a_visible_bar_for_every_event(rows, mean_logit, is_rule):
    ill, risk = draw_patients(rows, mean_logit)
    figure = draw(ill, m=risk > ill.mean() if is_rule else risk)["risks-m"]
    with_events = [positives for _, _, positives, _ in figure.points[1:] if positives]
    assert sum(with_events) == ill.sum()
    bars = [bar for bar in find_all(figure, "rect") if "c-variant-4" in bar["class"]]
    assert len(bars) == len(with_events)
    for bar in bars:
        left, width, height = (float(bar[key]) for key in ("x", "width", "height"))
        assert plot.LEFT <= left < left + width <= plot.LEFT + plot.SIDE + 0.1
        assert height >= 2
