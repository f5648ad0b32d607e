"""The examples with which the guides begin run as they stand there."""

import runpy
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest
import yaml
from commands import umbel
from safetensors.numpy import load_file
from sklearn.metrics import precision_score, roc_auc_score

import umbel as api
from umbel.job import parse, resolve

from .text import ROOT, blocks

SYNTHETIC = ROOT / "examples/synthetic"


def first(language: str, page: str) -> str:
    return next(block.text for block in blocks(language) if block.page == ROOT / "docs" / page)


def test_the_first_client_is_the_released_one_for_pytorch() -> None:
    """tests/released/test_frameworks.py trains it."""
    example = (ROOT / "tests/released/c16113df/frameworks/torch.py").read_text("utf-8")
    assert first("python", "train/writing-a-client.md") == example.partition("\n\n")[2]


def test_the_client_for_dp_sgd_is_the_example() -> None:
    """tests/examples/test_dp_sgd.py runs that example."""
    example = (ROOT / "examples/dp-sgd/client.py").read_text("utf-8")
    assert first("python", "privacy/dp-sgd.md") == example.partition("\n\n")[2]


@pytest.mark.parametrize(
    ("page", "example"),
    [
        ("privacy/differential-privacy.md", "dp-sgd/job.yaml"),
        ("analyze/analytics.md", "analysis/job.yaml"),
        ("analyze/trees.md", "analysis/trees.yaml"),
    ],
)
def test_the_first_manifest_is_the_example(page: str, example: str) -> None:
    """tests/examples runs these examples."""
    assert yaml.safe_load(first("yaml", page)) == yaml.safe_load((ROOT / "examples" / example).read_text("utf-8"))


@pytest.mark.process
def test_the_masked_job_gives_the_model_of_the_plain_one(tmp_path: Path) -> None:
    for module in SYNTHETIC.glob("*.py"):
        shutil.copy(module, tmp_path)
    manifest = yaml.safe_load(first("yaml", "privacy/secure-aggregation.md"))
    (tmp_path / "masked.yaml").write_text(yaml.safe_dump(manifest))
    del manifest["spec"]["privacy"]["secureAggregation"]
    (tmp_path / "plain.yaml").write_text(yaml.safe_dump(manifest))
    masked = api.run(tmp_path / "masked.yaml", out=tmp_path / "masked", quiet=True)
    plain = api.simulate(tmp_path / "plain.yaml", out=tmp_path / "plain", quiet=True)
    assert masked.outcome == "Complete"
    for name, array in plain.model.items():
        np.testing.assert_allclose(masked.model[name], array, atol=1e-5, err_msg=name)


@pytest.mark.frameworks
@pytest.mark.filterwarnings("default")
def test_the_language_model_is_fine_tuned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With a tiny model, few steps and one rank. tests/script/test_ranks.py has a `Trainer` on two."""
    from tokenizers import Tokenizer, models, pre_tokenizers
    from transformers import GPT2Config, GPT2LMHeadModel, PreTrainedTokenizerFast, set_seed

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    words = Tokenizer(models.WordLevel({word: number for number, word in enumerate("eabcd")}, "e"))
    words.pre_tokenizer = pre_tokenizers.Whitespace()
    PreTrainedTokenizerFast(tokenizer_object=words, eos_token="e").save_pretrained("base")
    set_seed(0)
    base = GPT2LMHeadModel(GPT2Config(vocab_size=5, n_embd=8, n_layer=1, n_head=1, bos_token_id=0, eos_token_id=0))
    base.save_pretrained("base")
    page = "train/large-models.md"
    Path("train.py").write_text(first("python", page).replace("steps=1000", "steps=4").replace("steps=100", "steps=2"))
    Path("sample.txt").write_text("a b\n" * 4)
    Path("job.yaml").write_text(first("yaml", page))
    Path("text.txt").write_text("a b c d\na b c\n" * 40)
    data = dict.fromkeys(("north", "south", "west"), tmp_path / "text.txt")
    before, after = api.simulate(tmp_path, data=data, out=tmp_path / "run", quiet=True).history
    assert after["loss"] < before["loss"]


def test_the_strategy_limits_each_step(tmp_path: Path) -> None:
    for module in SYNTHETIC.glob("*.py"):
        shutil.copy(module, tmp_path)
    (tmp_path / "rules.py").write_text(first("python", "train/custom-algorithms.md"))
    (tmp_path / "job.yaml").write_text(first("yaml", "train/custom-algorithms.md").replace("0.5", "0.001"))
    models = []
    for rounds in ("1", "2"):
        umbel("simulate", tmp_path, "--rounds", rounds, "-o", tmp_path / rounds)
        tensors = load_file(tmp_path / rounds / "model.safetensors")
        models.append(np.concatenate([tensors[name].ravel() for name in sorted(tensors)]))
    assert 0 < np.linalg.norm(models[1] - models[0]) <= 0.001


def test_the_job_of_a_pool(tmp_path: Path) -> None:
    shutil.copytree(SYNTHETIC, tmp_path, dirs_exist_ok=True)
    pieces = [yaml.safe_load(block.text) for block in blocks("yaml") if block.page == ROOT / "docs/hub/devices.md"]
    _service, manifest, next_job = pieces
    resolve(parse(manifest | {"spec": manifest["spec"] | next_job["spec"]}))
    manifest["spec"]["app"]["config"] = yaml.safe_load((SYNTHETIC / "job.yaml").read_text())["spec"]["app"]["config"]
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(manifest))
    assert "Complete: 2 rounds" in umbel("simulate", tmp_path, "--cohort", 300, "--rounds", 2, "-o", tmp_path / "run")


def test_the_metrics_are_those_of_the_pooled_data(tmp_path: Path) -> None:
    (tmp_path / "screening.py").write_text(first("python", "train/metrics.md"))
    (tmp_path / "job.yaml").write_text(first("yaml", "train/metrics.md"))
    (row,) = api.simulate(tmp_path, out=tmp_path / "run", quiet=True).history
    patients = runpy.run_path(str(tmp_path / "screening.py"))["patients"]
    labels, scores = map(np.concatenate, zip(*map(patients, ("1", "10", "40")), strict=True))
    assert row["auc"] == pytest.approx(roc_auc_score(labels, scores), abs=0.001)
    assert row["precision"] == pytest.approx(precision_score(labels, scores > 1))


def test_the_program_gives_the_mean_and_the_deviation(tmp_path: Path) -> None:
    (tmp_path / "ages.py").write_text(first("python", "analyze/programs.md"))
    (tmp_path / "job.yaml").write_text(first("yaml", "analyze/programs.md"))
    np.savetxt(tmp_path / "ages.txt", ages := np.arange(20, 60))
    run = api.simulate(tmp_path, data={"ages": tmp_path / "ages.txt"}, out=tmp_path / "run", quiet=True)
    pooled = np.tile(ages, 3)  # all three silos read the same file
    assert run.result == pytest.approx({"rows": 120, "mean": pooled.mean(), "deviation": pooled.std(ddof=1)})


def test_the_groups_are_compared_and_the_model_is_summarized(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["data.py", "penguins", str(tmp_path)])
    runpy.run_path(str(ROOT / "examples/analysis/data.py"), run_name="__main__")
    (tmp_path / "job.yaml").write_text(first("yaml", "analyze/adjusted-analyses.md"))
    data = {name: tmp_path / f"{number}.csv" for number, name in enumerate(("one", "two", "three"), 1)}
    run = api.simulate(tmp_path, data=data, out=tmp_path / "run", quiet=True)
    assert {"describe.comparisons", "glm.fit", "glm.jointTests", "glm.splines"} <= run.tables.keys()
    assert "flipper: 220 vs 200" in run.report.read_text("utf-8")


def test_the_table_is_shown_as_on_the_page(tmp_path: Path) -> None:
    (tmp_path / "wards.csv").write_text(first("csv", "analyze/tables.md"), "utf-8")
    assert umbel("table", tmp_path / "wards.csv").split() == first("text", "analyze/tables.md").split()
