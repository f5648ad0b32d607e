"""The template `trl` fine-tunes SmolLM2 on a hub, without and with differential privacy. The model is downloaded."""

import contextlib
import math
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from commands import umbel
from language_models import list_trl_variables, measure_answers, read_held_out, write_rows
from process.harness import wait_for

from . import server_pods
from .handover import PATIENCE
from .hub_with_agents import HubWithAgents, hub_without_silos
from .table import IMAGE, POLICY, Object

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.frameworks]

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
WORDS = {"east": 1, "north": 4, "south": 20}  # in each silo's shortest answer
ROWS = 20  # in each silo, of which 4 are held out
BUDGET = {"unit": "Example", "epsilon": 10, "delta": 1e-5}


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("app") / "chat"
    umbel("new", folder, "--template", "trl")
    return folder


@pytest.fixture(scope="module")
def image_variables(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """As in the job's image, the model is in a cache, and nothing is downloaded."""
    import huggingface_hub
    import transformers

    transformers.AutoTokenizer.from_pretrained(MODEL)
    transformers.AutoModelForCausalLM.from_pretrained(MODEL)
    variables = list_trl_variables(tmp_path_factory.mktemp("home"))
    del variables["PYTHONPATH"]
    return variables | {"HF_HUB_CACHE": huggingface_hub.constants.HF_HUB_CACHE, "OMP_NUM_THREADS": "1"}


@pytest.fixture(scope="module")
def federation(
    app: Path, image_variables: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[HubWithAgents]:
    libraries = f"{sys.prefix}/trl"
    # This gives the server's stand-in the packages and the variables of an image.
    lines = ["import os, sys", f"sys.path.append({libraries!r})", f"os.environ.update({image_variables!r})"]
    (app / "sitecustomize.py").write_text("\n".join(lines))
    process = {"python": sys.executable, "appPath": [str(app), libraries], "environment": image_variables}
    with pytest.MonkeyPatch.context() as patch, contextlib.ExitStack() as stack:
        patch.setattr(server_pods, "CODE", app)
        hub = stack.enter_context(hub_without_silos(tmp_path_factory))
        hub.silos = tuple(WORDS)
        for silo, words in WORDS.items():
            stack.enter_context(hub.agent(silo, {"process": process}, POLICY | {"scripts": ["train.py *"]}))
            plain, private = (write_rows(hub.data / f"{silo}{kind}.jsonl", ROWS, words) for kind in ("", "-private"))
            offered = {"chats": {"path": str(plain)}, "private": {"path": str(private), "budget": BUDGET}}
            hub._agents[silo].end()
            hub._agents[silo].site["datasets"] |= offered
            hub.start_agent(silo)
        hub.await_silos()
        yield hub


@pytest.fixture
def hub(federation: HubWithAgents) -> Iterator[HubWithAgents]:
    yield federation
    print(federation.story())  # pytest shows it if the test has failed
    federation.delete_jobs()


def submit(hub: HubWithAgents, app: Path, dataset: str, **spec: Any) -> Object:
    manifest = yaml.safe_load((app / "job.yaml").read_text())
    assert manifest["spec"]["app"]["config"]["model"] == MODEL
    manifest["metadata"]["name"] = dataset
    manifest["spec"]["app"]["image"] = IMAGE
    manifest["spec"]["app"]["config"]["epochs"] = 2
    # Each of these would start the script once more in each silo, which takes longer than its training.
    manifest["spec"] |= {"preflight": False, "evaluation": {"initial": False}}
    manifest["spec"] |= {"silos": [{"name": silo, "dataset": dataset} for silo in WORDS], **spec}
    hub.apply(manifest)
    return manifest


def await_metrics(hub: HubWithAgents) -> dict[tuple[str, str], float]:
    """Returns the last round's published values by phase and name, once the job is Complete."""
    end = wait_for(lambda: hub.true_condition("Complete", "Failed"), "the job's end", PATIENCE)
    assert end["type"] == "Complete", end
    last = [entry for entry in hub.job()["status"]["history"] if entry["outcome"] == "Committed"][-1]
    return {(metric["phase"], metric["name"]): metric["value"] for metric in last.get("metrics", ())}


def test_the_perplexity_is_that_of_all_held_out_tokens(
    hub: HubWithAgents, app: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import peft
    import transformers

    def has_committed_a_round() -> bool:
        return hub.job().get("status", {}).get("round", {}).get("number", 0) >= 1 or bool(hub.true_condition("Failed"))

    manifest = submit(hub, app, "chats")
    wait_for(has_committed_a_round, "round 1", PATIENCE)
    hub.kill_client("south")
    published = await_metrics(hub)
    assert "has resumed its script from a checkpoint" in hub.true_condition("Complete")["message"]
    status = hub.job()["status"]
    assert published["train", "loss"] > 0

    (app / "submitted.yaml").write_text(yaml.safe_dump(manifest))
    file = hub.folder / "servers" / status["model"]["volume"] / status["model"]["path"]
    monkeypatch.setenv("PYTHONPATH", list_trl_variables(tmp_path)["PYTHONPATH"])
    umbel("export", app / "submitted.yaml", "--model", file, "-o", tmp_path / "adapter")
    model = peft.AutoPeftModelForCausalLM.from_pretrained(tmp_path / "adapter", dtype="float32")
    tokenizer = transformers.AutoTokenizer.from_pretrained(tmp_path / "adapter")
    by_silo = [measure_answers(model, tokenizer, read_held_out([hub.data / f"{silo}.jsonl"])) for silo in WORDS]
    loss = np.concatenate(by_silo).mean()
    print(f"published {published}, plain peft {loss} {math.exp(loss)}")
    assert published["evaluate", "perplexity"] == float(f"{math.exp(loss):.3g}")
    assert published["evaluate", "loss"] == float(f"{loss:.3g}")
    assert np.mean([np.mean(losses) for losses in by_silo]) != pytest.approx(loss, rel=0.02)  # the mean by rows
    with model.disable_adapter():
        assert loss < np.mean(measure_answers(model, tokenizer, read_held_out(hub.data / f"{s}.jsonl" for s in WORDS)))


def test_the_same_script_is_private_and_charged(hub: HubWithAgents, app: Path) -> None:
    for silo in WORDS:
        hub.ask_agent(silo, "ledger", "--open", "private", "--spent", "0")
    privacy = {"differentialPrivacy": {"unit": "Example", "epsilon": 8, "delta": 1e-5, "clip": 1}}
    metrics = [{"name": "loss", "min": 0, "max": 10}]
    submit(hub, app, "private", rounds={"total": 2}, privacy=privacy, metrics=metrics)
    assert await_metrics(hub).keys() <= {("evaluate", "loss")}  # noise usually hides the loss of twelve rows
    assert hub.job()["status"]["round"]["progress"] == "2/2"
    for silo in WORDS:
        _, total, *_ = hub.ask_agent(silo, "ledger").splitlines()
        assert float(total.split()[-1]) == pytest.approx(8, rel=0.02)
