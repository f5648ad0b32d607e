"""Whisper with the guide's recipe publishes jiwer's word error rate of all clips. The model is downloaded."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import jiwer
import numpy as np
import pytest
import yaml
from manifests import job_manifest
from scipy.io import wavfile
from scipy.signal import resample_poly
from templates import alone, simulate

import umbel

pytestmark = [
    pytest.mark.frameworks,
    pytest.mark.filterwarnings("ignore"),  # the frameworks' own warnings
    pytest.mark.skipif(not shutil.which("espeak-ng"), reason="espeak-ng is not installed"),
]

PAGE = Path(__file__).parents[2] / "docs/train/hugging-face.md"
# Each silo trains on its first clip. An empty text is a silent clip, and silo c holds out no other.
TEXTS = {
    "sample": ["Good morning.", "Thank you."],
    "a": ["The lungs are clear.", "The patient has no fever.", "Take one tablet of ibuprofen after every meal.", ""],
    "b": ["The wound has healed.", "There is a small pleural effusion on the left side.", "No fracture."],
    "c": ["Call me next week.", "", ""],
}
SCRIPT = """
import json
import sys

import numpy as np
from transformers import Seq2SeqTrainer, Seq2SeqTrainingArguments, WhisperForConditionalGeneration, WhisperProcessor
from umbel import script

processor = WhisperProcessor.from_pretrained("openai/whisper-tiny", language="en", task="transcribe")
model = WhisperForConditionalGeneration.from_pretrained("openai/whisper-tiny")
model.generation_config.language = "en"
model.requires_grad_(False).model.decoder.layer_norm.requires_grad_(True)
rows = []
for text, sound in json.load(open(sys.argv[1])):
    labels = processor.tokenizer(text).input_ids[1:]
    features = processor(np.float32(sound), sampling_rate=16000).input_features[0]
    rows.append({"input_features": features, "labels": labels + [-100] * (24 - len(labels))})
RECIPE
arguments = Seq2SeqTrainingArguments(
    "out", num_train_epochs=1, eval_strategy="epoch", save_strategy="no", report_to="none", disable_tqdm=True,
    predict_with_generate=True, generation_max_length=24, use_cpu=True,
)
datasets = {"train_dataset": rows[:1], "eval_dataset": rows[1:]}
trainer = Seq2SeqTrainer(model, arguments, compute_metrics=compute_metrics, **datasets)
if len(sys.argv) == 2:
    script.attach(trainer)
    trainer.train()
"""


def speak(text: str, file: Path) -> list[float]:
    if not text:
        return [0.0] * 16_000
    subprocess.run(["espeak-ng", "-v", "en-us", "-s", "140", "-w", file, text], check=True)
    rate, sound = wavfile.read(file)
    return resample_poly(sound / 2**15, 16_000, rate).round(4).tolist()


def test_the_published_word_error_rate_is_that_of_all_clips(tmp_path: Path) -> None:
    import torch

    recipe = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)[1]
    (tmp_path / "train.py").write_text(SCRIPT.replace("RECIPE", recipe))
    for silo, texts in TEXTS.items():
        clips = [(text, speak(text, tmp_path / "clip.wav")) for text in texts]
        (tmp_path / f"{silo}.json").write_text(json.dumps(clips))
    spec = {
        "app": {"script": "train.py", "args": ["{data}"], "sample": "sample.json"},
        "metrics": [{"name": "wer", "better": "Lower"}],
        "privacy": {"minExamples": 1},
        "silos": [{"name": silo, "dataset": silo} for silo in "abc"],
    }
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job_manifest("dictation", spec)))
    simulate(tmp_path, "--out", tmp_path / "run", *(f"--data={silo}={tmp_path / silo}.json" for silo in "abc"))
    published = json.loads(next((tmp_path / "run").rglob("history.jsonl")).read_text().splitlines()[-1])["evaluate"]

    references, outputs = [], []
    for silo in "abc":
        script = alone(tmp_path, f"{silo}.json", "--no-training")
        model = umbel.torch.load(script["model"], tmp_path / "run/model.safetensors").eval()
        features = torch.tensor(np.array([row["input_features"] for row in script["rows"][1:]]))
        outputs += script["processor"].batch_decode(model.generate(features, max_length=24), skip_special_tokens=True)
        references += TEXTS[silo][1:]
    print(f"published {published}, jiwer {jiwer.wer(references, outputs)}, for {outputs}")
    assert outputs[-1].strip()  # Whisper invents a word on silence
    assert published["wer"] == pytest.approx(jiwer.wer(references, outputs), rel=1e-12)
