"""spec.results.compareWith in a simulation, and in all that shows its result."""

import csv
import json
from pathlib import Path
from xml.etree import ElementTree

import pytest
from commands import umbel as command
from commands import umbel_notes
from e2e.study import (
    BOTH,
    SILOS,
    expect_gain,
    expect_loss_gain,
    make_rows,
    measure_baseline,
    measure_loss,
    train,
    write_rows,
    write_study,
)
from manifests import silo_entries
from scipy import stats

import umbel
from umbel.aggregation.gains import compute_gains, compute_t_quantile
from umbel.common.contracts.trial_messages import TrialRequest
from umbel.manifest.read import mapping
from umbel.report.forest_plot import draw_gains
from umbel.report.gains import describe_gains
from umbel.runner.simulated import simulation_checkpoints
from umbel.runner.trial import plan_alone


def simulate(job: Path) -> umbel.Run:
    run = umbel.simulate(job, out=job.parent / "run", quiet=True)
    assert run.outcome == "Complete"
    return run


def edit_code(folder: Path, old: str, new: str) -> None:
    (folder / "risk.py").write_text((folder / "risk.py").read_text().replace(old, new))


@pytest.mark.parametrize("degrees", [1, 2, 3, 4, 7, 30, 999])
def test_the_quantile_is_scipys(degrees: int) -> None:
    assert compute_t_quantile(degrees) == pytest.approx(stats.t.ppf(0.975, degrees), rel=1e-9)


def test_values_are_clipped_a_tie_is_no_improvement_and_nan_is_no_value() -> None:
    gains = compute_gains({"m": 7.0}, {"Alone:m": 3.0, "Initial:m": float("nan")}, {"m": (0, 1)}, {"m": 1})
    assert {name: (gain.silos, gain.better, gain.differences) for name, gain in gains.items()} == {"Alone:m": (1, 0, 0)}


def test_the_sentences() -> None:
    auc = {"baseline": "Alone", "metric": "auc", "silos": 8, "difference": 0.0521, "low": 0.0212, "high": 0.083}
    error = {"baseline": "Initial", "metric": "error", "silos": 5, "difference": -120.0, "low": -250.2, "high": 10.2}
    loss = {"baseline": "BestAlone", "metric": "loss", "silos": 5, "direction": "Lower", "better": 1}
    worse = loss | {"difference": 0.007, "low": -0.008, "high": 0.022}
    better = loss | {"difference": -0.007, "low": -0.022, "high": 0.008}
    tied = loss | {"difference": 0.0, "low": 0.0, "high": 0.0, "better": 0}
    assert describe_gains([auc | {"better": 7, "direction": "Higher"}, error, worse, better, tied]) == [
        "AUC 0.052 better than training alone in its last round (95 % interval 0.021 to 0.083); "
        "better in 7 of 8 training silos",
        "error 120 below the initial model (difference -120, 95 % interval -250 to 10); over 5 training silos",
        "loss 0.007 worse than training alone in its best round (difference 0.007, 95 % interval -0.008 to 0.022); "
        "better in 1 of 5 training silos",
        "loss 0.007 better than training alone in its best round (difference -0.007, 95 % interval -0.022 to 0.008); "
        "better in 1 of 5 training silos",
        "loss equal to training alone in its best round (95 % interval 0 to 0); better in 0 of 5 training silos",
    ]


def test_only_the_last_model_has_gains_and_they_are_in_the_report_and_the_export(tmp_path: Path) -> None:
    run = simulate(write_study(tmp_path, **BOTH, metrics=[{"name": "auc"}, {"name": "recall"}]))
    assert expect_loss_gain("Alone") in run.gains
    assert expect_loss_gain("Initial") in run.gains
    assert run.model["weights"] == pytest.approx(train(SILOS), abs=1e-6)
    assert not run.warnings
    assert [gain["metric"] for gain in run.gains if "better" in gain] == ["loss", "loss"]
    assert "Alone" not in (run.path / "server/state/history.jsonl").read_text()
    sentences = describe_gains(run.gains)
    assert sentences[-1].startswith("no comparison of recall with the initial model: the metric has no published value")
    assert all(sentence in run.report.read_text() for sentence in sentences)

    command("report", run.path, "--export", tmp_path / "paper")
    rows = csv.DictReader((tmp_path / "paper/gains.csv").read_text("utf-8-sig").splitlines())
    lows = [gain["low"] for gain in run.gains if gain["silos"]]
    assert [float(row["95 % from"]) for row in rows] == pytest.approx(lows, rel=1e-3)
    assert len(ElementTree.parse(tmp_path / "paper/gains.svg").findall(".//{*}rect")) == 4
    labels = {label.text for label in ElementTree.parse(tmp_path / "paper/gains.svg").findall(".//{*}text")}
    assert {"loss (lower is better)", "AUC", "5 of 5", "– of 5"} <= labels
    assert "the gain is overstated" in (tmp_path / "paper/notes.txt").read_text()


def test_with_too_few_trials_the_job_is_complete_and_says_why(tmp_path: Path) -> None:
    job = write_study(tmp_path)
    edit_code(tmp_path, "return 30", "return 30 // (ctx.silo != 'west' or 'alone' not in ctx.state_dir.parts)")
    run = simulate(job)
    assert all(gain.keys() == {"baseline", "metric", "silos", "reason"} for gain in run.gains)
    (warning,) = run.warnings
    assert "4 silos have a usable value from a shared trial that fits" in warning
    assert "and 5 are needed" in command("report", run.path, "--export", tmp_path / "paper", fails=True)


@pytest.mark.parametrize("privacy", [{}, {"secureAggregation": "Quorum"}], ids=["plain", "masked"])
def test_a_silo_that_has_not_evaluated_is_not_blamed_on_the_trials(tmp_path: Path, privacy: dict[str, str]) -> None:
    job = write_study(tmp_path, privacy=privacy, rounds={"total": 3, "quorum": 4})
    evaluates = "    def evaluate(self, model, ctx):\n"
    edit_code(tmp_path, evaluates, evaluates + "        assert ctx.silo != 'west' or 'alone' in ctx.state_dir.parts\n")
    reasons = {gain["reason"] for gain in simulate(job).gains}
    assert reasons == {"4 silos have evaluated the last model, and 5 are needed"}


def test_a_silo_without_examples_is_not_compared(tmp_path: Path) -> None:
    job = write_study(tmp_path)
    edit_code(tmp_path, "return 30", "return 0 if ctx.silo == 'west' else 30")
    notes = umbel_notes("simulate", job, "--out", tmp_path / "run")
    assert "west is not compared, since it failed to train alone: `num_examples` returned 0 for west, so" in notes


def test_a_metric_that_one_silo_cannot_measure_is_not_blamed_on_the_trials(tmp_path: Path) -> None:
    job = write_study(tmp_path)
    measured = 'umbel.Evaluation(len(held_out), measure(model["weights"], held_out)'
    edit_code(tmp_path, measured, measured + ' | ({"auc": np.nan} if ctx.silo == "east" else {})')
    loss, auc = sorted(simulate(job).gains, key=lambda gain: gain["metric"], reverse=True)
    assert loss == expect_loss_gain("Alone")
    assert auc["reason"] == "4 silos have a value for both models, and 5 are needed"


def test_a_silo_with_a_rare_class_or_without_a_feature_trains_alone(tmp_path: Path) -> None:
    prepare = {"scaling": True, "classCounts": "y", "file": "table.csv"}
    job = write_study(tmp_path, data={"features": ["x", "z"], "classes": ["well", "ill"]}, prepare=prepare)
    for silo in SILOS:
        ill = 0 if silo == "west" else 4
        rows = [f"{row},{'' if silo == 'east' else row % 3},{'ill' if row < ill else 'well'}" for row in range(20)]
        (tmp_path / silo / "table.csv").write_text("\n".join(["x,z,y", *rows]))
    run = simulate(job)
    assert expect_loss_gain("Alone") in run.gains
    east, west = (umbel.read_names(run.path / f"alone/{silo}/alone.safetensors").prepared for silo in ("east", "west"))
    assert (east["means"], east["classCounts"], west["classCounts"]) == ([9.5, 0], [16, 4], [20, 0])


def test_an_early_stop_is_not_credited_to_federating(tmp_path: Path) -> None:
    rounds = {"total": 3, "stopWhen": {"metric": "loss", "atMost": 1}}
    refusal = command("simulate", write_study(tmp_path, rounds=rounds), fails=True)
    assert "spec.rounds.stopWhen: an early stop is incompatible with spec.results.compareWith: Alone" in refusal
    job = write_study(tmp_path, names=SILOS[:3], rounds=rounds, results={})
    output = command("compare", job, "--baselines=local", "--seeds=1", "--out", tmp_path / "out")
    assert "with training alone in its last round: rounds.stopWhen ends only the federation" in output
    assert "than training alone in its best round" in output


def test_an_earlier_evaluation_does_not_stand_in_for_the_last(tmp_path: Path) -> None:
    job = write_study(tmp_path, **BOTH | {"results": {"compareWith": ["Initial"]}})
    edit_code(tmp_path, "        _, held_out =", "        assert ctx.round < 3\n        _, held_out =")
    assert {gain["reason"] for gain in simulate(job).gains} == {"the last model has no published evaluation"}


def test_results_by_silo_show_the_baselines_and_keep_withheld_values_and_test_silos_out(tmp_path: Path) -> None:
    training = SILOS[:4]
    silos = [*silo_entries(training, "{silo}"), {"name": "wharf", "dataset": "wharf", "role": "Evaluate"}]
    job = write_study(tmp_path, **BOTH | {"results": BOTH["results"] | {"bySilo": True}}, silos=silos)
    rare = make_rows("east")
    rare[33:, 0] = 0
    rare[30:33, 0] = 1
    write_rows(tmp_path / "east", rare)
    run = simulate(job)
    # A second silo's AUC is withheld to protect that of east.
    assert {(gain["metric"], gain["silos"]) for gain in run.gains} == {("auc", 2), ("loss", 4)}
    table = json.loads((run.path / "server/state/history.jsonl").read_text().splitlines()[-1])["bySilo"]
    assert all(("Alone:auc" in table[silo]["baselines"]) == ("auc" in table[silo]["metrics"]) for silo in training)
    assert table["west"]["baselines"]["Alone:loss"] == pytest.approx(measure_loss(train(["west"]), "west"))
    assert "baselines" not in table["wharf"]
    assert "<th>auc</th><th>alone</th><th>initial</th>" in run.report.read_text()

    command("report", run.path, "--export", tmp_path / "paper")
    titles, *rows = csv.reader((tmp_path / "paper/by-silo.csv").read_text("utf-8-sig").splitlines())
    assert titles[-3:] == ["loss", "alone", "initial"]
    # The initial model gives everybody a risk of one half, which has the Brier score 0.25. So does the test silo's row.
    assert {row[0]: row[-1] for row in rows if row[2] != "–"} == dict.fromkeys([*SILOS, "(pooled)"], "0.25")
    assert len(ElementTree.parse(tmp_path / "paper/gains.svg").findall(".//{*}circle")) == 2 * (2 + 4)
    assert "Test silos took no part in training" in (tmp_path / "paper/notes.txt").read_text("utf-8")


def test_each_column_of_the_best_round_names_its_metric(tmp_path: Path) -> None:
    run = simulate(write_study(tmp_path, results={"compareWith": ["BestAlone"], "bySilo": True}))
    command("report", run.path, "--export", tmp_path / "paper")
    titles, *_ = csv.reader((tmp_path / "paper/by-silo.csv").read_text("utf-8-sig").splitlines())
    assert titles[3:] == ["auc", "auc best-alone", "loss", "loss best-alone"]
    assert "took no part" not in (tmp_path / "paper/notes.txt").read_text("utf-8")


def test_a_resumed_simulation_has_both_baselines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulation_checkpoints, "EVERY_SECONDS", 0)
    job = write_study(tmp_path, **BOTH)
    stop = "if ctx.round == 3 and 'alone' not in ctx.state_dir.parts: raise KeyboardInterrupt\n        "
    edit_code(tmp_path, "return umbel.Update", f"{stop}return umbel.Update")
    run = umbel.simulate(job, out=tmp_path / "run", quiet=True)
    assert (run.outcome, run.gains) == ("Stopped", [])
    edit_code(tmp_path, stop, "assert 'alone' not in ctx.state_dir.parts\n        ")
    assert "gain    AUC 0." in command("simulate", "--resume", run.path)
    assert expect_loss_gain("Alone") in run.gains
    assert expect_loss_gain("Initial") in run.gains


def test_a_comparison_with_the_local_baseline_has_the_line(tmp_path: Path) -> None:
    job = write_study(tmp_path, names=SILOS[:3], results={})
    output = command("compare", job, "--baselines=local", "--seeds=1", "--out", tmp_path / "out")
    command("report", tmp_path / "out", "--export", tmp_path / "paper")
    exported = csv.DictReader((tmp_path / "paper/gains-seed-0.csv").read_text("utf-8-sig").splitlines())
    for baseline, row in zip(("Alone", "BestAlone"), (row for row in exported if row["metric"] == "loss"), strict=True):
        expected = {name: getattr(it, "expected", it) for name, it in expect_loss_gain(baseline, SILOS[:3]).items()}
        (sentence,) = describe_gains([expected])
        assert sentence in output
        assert sentence in (tmp_path / "out/comparison.html").read_text()
        assert float(row["difference"]) == pytest.approx(expected["difference"], rel=1e-3)
    assert "study-local" in (tmp_path / "paper/comparison.csv").read_text("utf-8-sig")
    assert "study-local east" in (tmp_path / "paper/sites.csv").read_text("utf-8-sig")


def test_a_comparison_finds_a_best_round_that_the_job_does_not_evaluate(tmp_path: Path) -> None:
    rounds = 15
    job = write_study(tmp_path, rounds={"total": rounds}, evaluation={"everyRounds": rounds}, results={})
    command("compare", job, "--baselines=local", "--seeds=1", "--out", tmp_path / "out")
    command("report", tmp_path / "out", "--export", tmp_path / "paper")
    exported = csv.DictReader((tmp_path / "paper/gains-seed-0.csv").read_text("utf-8-sig").splitlines())
    over_last, over_best = (float(row["difference"]) for row in exported if row["metric"] == "loss")
    federated = sum(measure_loss(train(SILOS, rounds), silo) for silo in SILOS)
    best = sum(min(measure_loss(train([silo], number), silo) for number in range(1, rounds + 1)) for silo in SILOS)
    assert over_last < over_best == pytest.approx((federated - best) / len(SILOS), rel=1e-3)


def test_an_evaluation_job_is_exported(tmp_path: Path) -> None:
    run = simulate(write_study(tmp_path, rounds={"total": 0}, results={"bySilo": True}))
    command("report", run.path, "--export", tmp_path / "paper")
    pooled, by_silo = (
        list(csv.DictReader((tmp_path / "paper" / name).read_text("utf-8-sig").splitlines()))
        for name in ("metrics.csv", "by-silo.csv")
    )
    assert [row["loss"] for row in pooled] == ["0.25"]
    assert [(row["silo"], row["loss"]) for row in by_silo] == [(silo, "0.25") for silo in (*SILOS, "(pooled)")]


def test_a_population_and_a_remote_silo_are_refused(tmp_path: Path) -> None:
    job = write_study(tmp_path)
    assert "applies to listed silos" in command("simulate", job, "--population=9", "--dataset=d{client}", fails=True)
    assert "cannot train it alone" in command("run", job, "--remote=east", "--listen=127.0.0.1:1", fails=True)


def test_the_best_round_has_no_overfitting_and_needs_a_direction(tmp_path: Path) -> None:
    rounds = 15
    both = {"compareWith": ["Alone", "BestAlone"]}
    metrics = [{"name": "auc"}]
    only_last = {"everyRounds": rounds}  # the trials still evaluate every round
    run = simulate(write_study(tmp_path, rounds={"total": rounds}, evaluation=only_last, results=both, metrics=metrics))
    gains = {(gain["baseline"], gain["metric"]): gain for gain in run.gains}
    federated = [measure_loss(train(SILOS, rounds), silo) for silo in SILOS]
    curves = [[measure_loss(train([silo], number), silo) for number in range(1, rounds + 1)] for silo in SILOS]
    assert gains["BestAlone", "loss"] == expect_gain("BestAlone", "loss", federated, list(map(min, curves)), 1e-6)
    assert gains["Alone", "loss"]["difference"] < gains["BestAlone", "loss"]["difference"]
    assert gains["BestAlone", "auc"]["reason"] == "spec.metrics does not say which values of the metric are better"
    assert not run.warnings


@pytest.mark.parametrize(("is_shared", "every"), [(False, 3), (True, 1)])
def test_a_shared_trial_evaluates_every_round(tmp_path: Path, is_shared: bool, every: int) -> None:
    manifest = mapping(write_study(tmp_path, evaluation={"everyRounds": 3}))
    request = TrialRequest(manifest, "east", True, str(tmp_path / "east"), needs_digest=is_shared)
    assert plan_alone(request, {}).job.spec.evaluation.every_rounds == every


def test_the_best_round_goes_with_an_early_stop(tmp_path: Path) -> None:
    rounds = {"total": 3, "stopWhen": {"metric": "loss", "atMost": 1}}
    run = simulate(write_study(tmp_path, rounds=rounds, results={"compareWith": ["BestAlone"]}))
    federated = [measure_loss(train(SILOS, 1), silo) for silo in SILOS]
    best = [measure_baseline("BestAlone", silo) for silo in SILOS]
    assert expect_gain("BestAlone", "loss", federated, best, 1e-6) in run.gains


def test_private_parameters_begin_from_each_silos_own_config(tmp_path: Path) -> None:
    """The heads differ in size and in value, and nothing trains them."""
    sizes = dict(zip(SILOS, (1, 2, 3, 2, 4), strict=True))
    silos = [{"name": silo, "dataset": silo, "config": {"size": size}} for silo, size in sizes.items()]
    app = {"client": "risk:app", "config": {"size": 1}}
    results = {"compareWith": ["Alone"], "bySilo": True}
    job = write_study(tmp_path, app=app, silos=silos, model={"localParameters": ["head"]}, results=results)
    edit_code(tmp_path, 'return {"weights"', 'return {"head": np.full(ctx.config["size"], 0.5), "weights"')
    edit_code(tmp_path, 'held_out), measure(model["weights"], held_out))', 'held_out), {"loss": model["head"].sum()})')
    run = simulate(job)
    table = json.loads((run.path / "server/state/history.jsonl").read_text().splitlines()[-1])["bySilo"]
    for silo, size in sizes.items():
        assert table[silo]["metrics"]["loss"] == table[silo]["baselines"]["Alone:loss"] == size / 2


def test_in_the_forest_plot_better_is_to_the_right_and_zero_is_in_one_place() -> None:
    counts = {"baseline": "Alone", "silos": 5, "better": 4}
    auc = counts | {"metric": "auc", "direction": "Higher", "difference": 0.05, "low": 0.02, "high": 0.08}
    loss = counts | {"metric": "loss", "direction": "Lower", "difference": -3.0, "low": -7.0, "high": 1.0}
    plot = ElementTree.fromstring(f"<svg>{''.join(draw_gains([auc, loss], {}).elements)}</svg>")
    (zero,) = {float(label.attrib["x"]) for label in plot.iter("text") if label.text == "0"}
    assert [float(square.attrib["x"]) > zero for square in plot.iter("rect")] == [True, True]
    labels = {label.text for label in plot.iter("text")}
    assert {"0.050 (0.020 to 0.080)", "\N{MINUS SIGN}3.0 (\N{MINUS SIGN}7.0 to 1.0)"} <= labels
    assert "Difference in AUC, federated model minus baseline" in labels
