"""The report: one page, nothing loaded, every released number in it, no silo."""

import re
from dataclasses import replace
from html.parser import HTMLParser

import pytest

from umbel import api
from umbel.report import by_silo, records
from umbel.report import charts as report_charts
from umbel.report import page as report_page
from umbel.report.charts import Series
from umbel.report.records import Record

VOID = {"meta", "line", "rect", "circle", "polyline", "i"}


def history(rounds: int) -> list[Record]:
    return [
        records.parse(
            {
                "round": n,
                "attempt": 1,
                "outcome": "Committed",
                "seconds": {"gather": 0.1, "train": 1.0, "close": 0.1, "evaluate": 0.4},
                "invited": 10,
                "full": 8,
                "partial": 1,
                "timedOut": 1,
                "train": {"loss": 2.0 / n},
                "evaluate": {"loss": 2.5 / n, "accuracy": 1 - 0.5 / n},
                "examples": 1437,
                "bytesUp": 26_000,
                "bytesDown": 26_000,
            }
        )
        for n in range(1, rounds + 1)
    ]


def report(rounds: list[Record], **changed: str) -> str:
    facts = {"job": "digits", "outcome": "Complete", "reason": ""} | changed
    return report_page.render(report_page.Report(**facts, total=20, settings={"strategy": "FedAvg"}, records=rounds))


class Nesting(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []

    def handle_starttag(self, tag: str, attrs: object) -> None:
        if tag not in VOID:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        if tag not in VOID:
            assert self.open.pop() == tag


@pytest.mark.parametrize("rounds", [0, 1, 20, 1000])
def test_the_page_is_well_formed(rounds: int) -> None:
    parser = Nesting()
    parser.feed(report(history(rounds)))
    assert parser.open == []


def test_nothing_is_loaded_and_nothing_runs() -> None:
    page = report(history(20))
    assert not re.search(r"https?://|//\w|<script|<link|<img|@import|url\(|\son\w+=", page)


def test_text_from_the_job_is_text() -> None:
    page = report(history(1), job="<script>alert(1)</script>", reason="a & <b>")
    assert "<script" not in page
    assert "A &amp; &lt;b&gt;" in page


def test_the_final_result_is_the_last_evaluation() -> None:
    page = report(history(20))
    assert "<dt>accuracy, last model</dt><dd>0.975</dd>" in page
    assert "<dt>loss, last model</dt><dd>0.125</dd>" in page
    assert "<dt>rounds</dt><dd>20 of 20</dd>" in page


def test_a_final_model_that_was_not_evaluated_has_no_numbers_of_an_earlier_one() -> None:
    last = records.parse({"round": 3, "attempt": 1, "outcome": "Committed", "train": {"loss": 0.5}})
    page = report([*history(2), last])
    assert "<dt>final model</dt><dd>not evaluated</dd>" in page
    assert "<dt>loss, last model</dt>" not in page


def test_what_encoding_has_saved_and_changed() -> None:
    rounds = [
        records.parse({"round": n, "outcome": "Committed", "bytesSaved": 26_000, "updateError": error})
        for n, error in ((1, 0.01), (2, 0.014), (3, None))
    ]
    assert "<dt>saved by compression</dt><dd>78 kB</dd>" in report(rounds)
    assert "<dt>quantization error</dt><dd>1.2%</dd>" in report(rounds)
    assert "compression" not in report(history(2))


def test_a_metric_whose_values_were_clipped_is_named() -> None:
    clipped = {"clipped": {"train": {"accuracy": 1}, "evaluate": {"accuracy": 3}}}
    rounds = [records.parse({"round": n, "outcome": "Committed", **clipped}) for n in (1, 2)]
    assert "were clipped: accuracy (8 times)" in report(rounds)
    assert "counted as its end" not in report(history(2))


def test_phases_and_outcomes_that_never_happened_have_no_legend() -> None:
    page = report(history(3))
    assert "c-train" in page
    assert " timed out." in page
    assert "</i>checkpoint" not in page
    assert " rejected" not in page


def test_an_abandoned_round_is_said_to_be_one() -> None:
    abandoned = records.parse({"round": 1, "attempt": 1, "outcome": "Abandoned", "reason": "QuorumMissed"})
    page = report([abandoned, *history(1)])
    assert "1 abandoned: QuorumMissed" in page
    assert "<dt>abandoned attempts</dt><dd>1</dd>" in page


def test_a_flat_learning_curve_is_one_line() -> None:
    page = report([replace(record, evaluate={"loss": 1.0, "accuracy": 0.75}) for record in history(3)])
    assert "accuracy was constant: 0.75 (evaluate)." in page
    assert "<figcaption>accuracy" not in page
    assert "<figcaption>loss" in page  # since the training loss falls


def test_both_colour_schemes_are_there() -> None:
    assert "prefers-color-scheme: dark" in report(history(1))


def test_a_job_without_rounds_shows_state_and_settings() -> None:
    page = report([], outcome="Failed", reason="DeadlineExceeded")
    assert "DeadlineExceeded" in page
    assert "<svg" not in page


def test_many_rounds_are_drawn_as_means_of_equal_groups() -> None:
    groups = report_charts.grouped(1000)
    assert len(groups) <= report_charts.MOST_BARS
    assert [i for g in groups for i in g] == list(range(1000))
    assert report_charts.grouping_note(1000) == "Each bar is the mean of 7 rounds."


def test_a_thinned_line_keeps_its_ends() -> None:
    points = [(n, float(n)) for n in range(5003)]
    thinned = report_charts.thin(points)
    assert len(thinned) <= report_charts.MOST_POINTS + 1
    assert (thinned[0], thinned[-1]) == (points[0], points[-1])


@pytest.mark.parametrize(
    ("low", "high", "ticks"),
    [
        (0.0, 1.0, [0.0, 0.2, 0.4, 0.6, 0.8, 1.0]),
        (2.1, 9.7, [2.0, 4.0, 6.0, 8.0, 10.0]),
        (0.0, 37.0, [0.0, 10.0, 20.0, 30.0, 40.0]),
    ],
)
def test_ticks_are_round_numbers_that_enclose_the_data(low: float, high: float, ticks: list[float]) -> None:
    assert report_charts.nice_ticks(low, high) == pytest.approx(ticks)


@pytest.mark.parametrize("value", [0.0, 1.0, -3.0, 1e-12])
def test_a_constant_has_an_axis_too(value: float) -> None:
    ticks = report_charts.nice_ticks(value, value)
    assert ticks[0] < value < ticks[-1] or ticks[0] <= value <= ticks[-1]
    assert "nan" not in report_charts.lines([Series("train", "c-train", [(1, value), (2, value)])])


def test_a_band_is_within_the_chart() -> None:
    series = Series("a", "c-a", [(1, 0.5), (2, 0.5)], [(1, 0.1, 0.9), (2, 0.3, 0.7)])
    (found,) = re.findall(r'<polygon class="band c-a" points="([^"]+)"', report_charts.lines([series]))
    corners = [tuple(map(float, point.split(","))) for point in found.split()]
    top, upper, lower, bottom = (y for _, y in corners)
    assert 0 <= top < upper < lower < bottom <= report_charts.HEIGHT - report_charts.BOTTOM


def test_bar_heights_add_up_to_the_whole() -> None:
    svg = report_charts.bars(
        [Series("a", "c-a", [(0, 3.0)]), Series("b", "c-b", [(0, 1.0)])], ["1"], report_charts.plain
    )
    first, second = (float(h) for h in re.findall(r'<rect[^>]*height="([\d.]+)"', svg))
    assert first == pytest.approx(3 * second, abs=0.05)


def test_a_long_wait_for_members_does_not_dwarf_the_timeline() -> None:
    usual = history(5)
    waited = replace(usual[0], seconds={**usual[0].seconds, "gather": 60.0})
    assert "waiting for silos" in report([waited, *usual[1:]])
    assert "waiting for silos" not in report(usual)


def test_measured_energy_stands_beside_the_estimate() -> None:
    made = report_page.Report("digits", "Complete", "", 20, {}, history(3), measured_kwh=0.5)
    page = report_page.render(made)
    assert "measured for this whole machine during the job" in page
    assert "500 Wh" in page
    assert "measured" not in report(history(3)).replace("Estimated, not measured", "")


def test_a_closing_round_is_not_drawn_or_counted_as_training() -> None:
    *trained, last = (replace(record, evaluate={"wer": 0.1 * record.round}, train={}) for record in history(4))
    closing = replace(last, is_closing=True, restored_round=2, evaluate={"wer": 0.2}, pooled={"wer": {}})
    page = report([*trained, closing], reason="ScriptsEnded")
    assert "The scripts finished after 3 rounds and a closing round." in page
    assert "<dt>rounds</dt><dd>3</dd>" in page
    assert "Pooled data: restored model (round 2)" in page
    assert "round 2: closing round 0.2" in page
    assert not [words for words in ("round 4", "last model", "AUC", "matrix") if words in page]


def test_withheld_metrics_are_not_called_constant_and_their_only_round_not_best() -> None:
    first, *later = history(3)
    lacking = {"evaluation": {"silos": 3, "missing": 1}, "withheld": {"missing_silo": 1}, "evaluate": {"loss": 1.0}}
    page = report([replace(first, best=True), *(replace(record, **lacking) for record in later)])
    assert "accuracy was published only for round 1: 0.5 (evaluate)." in page
    assert "kept model (round 1)" in page
    assert "An evaluation job can measure all metrics of the final model." in page
    assert not [words for words in ("constant", "best") if words in page]


def test_a_metric_does_not_replace_a_column_of_the_same_name() -> None:
    own = records.SiloResults("Train", 40, {"examples": 0.5}, {})
    record = replace(history(1)[0], evaluate={"round": 0.25}, by_silo={"a": own})
    assert {key: api._row(record)[key] for key in ("round", "metric round")} == {"round": 1, "metric round": 0.25}
    assert by_silo.rows_of(record)[0] == ["silo", "role", "examples", "metric examples", "round"]
