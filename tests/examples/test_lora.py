"""distilgpt2 is downloaded and fine-tuned in a silo: its adapters travel alone, and peft loads them."""

import ast
import re
import shutil
from pathlib import Path
from pydoc_data.topics import topics

import pytest
import yaml
from commands import umbel
from example_jobs.running import EXAMPLES, complete, with_silos
from export.exported import evaluate_without_umbel

FOLDER = EXAMPLES / "lora"


def test_python_has_the_chapters_of_every_silo() -> None:
    written = re.search(r"^CHAPTERS = (\{.*?^\})", (FOLDER / "train.py").read_text(), re.MULTILINE | re.DOTALL)
    assert written is not None
    chapters = ast.literal_eval(written[1])
    silos = yaml.safe_load((FOLDER / "job.yaml").read_text())["spec"]["silos"]
    assert len(silos) == 3
    assert all(topics[chapter] for silo in silos for chapter in chapters[silo["dataset"]])


@pytest.mark.process
@pytest.mark.frameworks
def test_adapters_travel_and_peft_loads_them(tmp_path: Path) -> None:
    """With one silo, which spends more time on the import of the libraries than on its training. The server makes the
    frozen base model in another process, and the silo has to make the same."""
    job = shutil.copytree(FOLDER, tmp_path / "lora") / "job.yaml"
    job.write_text(re.sub(r"(rounds|steps): \d+", r"\1: 2", job.read_text().replace("First: false", "First: true")))
    with_silos(job, "statements")
    run = complete(job, tmp_path / "run")
    first, second = (record["evaluate"]["loss"] for record in run.committed)
    assert second < first < 6  # an untrained model has ln(50,257) = 10.8
    assert all("lora_" in name for name in run.model)

    umbel("export", run.path, "-o", tmp_path / "adapter")
    tokens = "model.generate(**tokenizer('The statement is', return_tensors='pt'), max_new_tokens=5)[0]"
    assert re.match("The statement is.+", evaluate_without_umbel(tmp_path / "adapter", f"tokenizer.decode({tokens})"))
