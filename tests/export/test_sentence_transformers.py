"""A script of sentence-transformers with early stopping, from its training to a folder that the library loads."""

import os
import re
import sys
from pathlib import Path

import pytest

import umbel

from .exported import evaluate_without_umbel, metric_on_card, write_job

pytestmark = [pytest.mark.process, pytest.mark.frameworks]

WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "dog", "cat", "bus", "car"]
# The held-out scores contradict the others, so the first epoch is the best.
SCRIPT = """
import json, sys
import sentence_transformers as st
from datasets import Dataset
from sentence_transformers.sentence_transformer import losses, modules
from transformers import EarlyStoppingCallback
from umbel import script

def pairs(score):
    return Dataset.from_dict({"one": ["dog cat", "bus"], "other": ["bus car", "cat dog"], "score": [score] * 2})

encoder = modules.Transformer(sys.argv[1])
model = st.SentenceTransformer(modules=[encoder, modules.Pooling(8, json.load(open(sys.argv[2])))], device="cpu")
arguments = st.SentenceTransformerTrainingArguments(
    "out", num_train_epochs=8, learning_rate=0.02, eval_strategy="epoch", save_strategy="epoch", use_cpu=True,
    load_best_model_at_end=True, metric_for_best_model="eval_loss", report_to="none", disable_tqdm=True,
)
trainer = st.SentenceTransformerTrainer(
    model, arguments, pairs(0.0), pairs(1.0), losses.CosineSimilarityLoss(model), callbacks=[EarlyStoppingCallback(2)]
)
script.attach(trainer).train()
"""
SIMILARITIES = "model.similarity_pairwise(model.encode(['dog cat', 'bus']), model.encode(['bus car', 'cat dog']))"


def save_base(folder: Path) -> None:
    import torch
    import transformers

    torch.manual_seed(0)
    size = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    transformers.BertModel(transformers.BertConfig(vocab_size=len(WORDS), **size)).save_pretrained(folder)
    transformers.BertTokenizer({word: number for number, word in enumerate(WORDS)}).save_pretrained(folder)


def test_the_library_loads_the_best_weights(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/libraries{os.pathsep}{sys.prefix}/trl", prepend=os.pathsep)
    for variable, value in {"HF_HOME": tmp_path / "cache", "HF_HUB_OFFLINE": 1, "HF_HUB_DISABLE_TELEMETRY": 1}.items():
        monkeypatch.setenv(variable, str(value))
    save_base(tmp_path / "base")
    pooling = tmp_path / "pooling.json"
    pooling.write_text('"max"')
    job = write_job(tmp_path / "job", SCRIPT, args=[str(tmp_path / "base"), str(pooling)], rounds=10)
    run = umbel.simulate(job, quiet=True)
    losses = [entry["loss"] for entry in run.history if "loss" in entry]
    assert losses[3:] == [losses[0]], "the closing round has the best weights"
    assert losses[0] < losses[2] / 1.1

    folder = run.export("served")
    card = (folder / "README.md").read_text("utf-8")
    assert "model = SentenceTransformer(folder)" in card
    assert "the model after round 1 of" in card
    loss = evaluate_without_umbel(folder, f"(({SIMILARITIES} - 1) ** 2).mean().item()")
    assert loss == pytest.approx(metric_on_card(folder, "loss"), rel=1e-4)

    pooling.write_text('"mean"')
    with pytest.raises(umbel.UmbelError, match=re.escape("1.pooling_mode is 'mean', but was 'max'")):
        run.export("other")
