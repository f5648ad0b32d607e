"""Names, shapes and types come from the app, and only the values from a checkpoint."""

import asyncio
import runpy
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import save_file

import umbel
from umbel.errors import CliError
from umbel.job import load, resolve
from umbel.runner.planning.estimate import model_size
from umbel.server.initial_model import InitialModelError, LoadedModel, fitted, initial_model
from umbel.tensors.frozen import digest

ONE_SILO_MOVES = """
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, "bfloat16")}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"w": (parameters["w"] + (ctx.silo == "silo-1") * 2**-7).astype("bfloat16")})

app = App()
"""
VISION = """
import umbel
from transformers import ViTConfig, ViTForImageClassification

def network():
    sizes = dict(hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=1)
    return ViTForImageClassification(ViTConfig(image_size=4, patch_size=2, **sizes))

app = umbel.torch.federate(network, lambda model, batches: None, None, lambda ctx: (20 * [[0]], None))
"""
LANGUAGE = """
import umbel
from transformers import GPT2Config, GPT2LMHeadModel

def network(layers=1, tied=True):
    sizes = dict(n_embd=4, n_head=1, vocab_size=5, n_positions=4, bos_token_id=0, eos_token_id=0)
    return GPT2LMHeadModel(GPT2Config(n_layer=layers, tie_word_embeddings=tied, **sizes))

app = umbel.torch.federate(lambda: network(), lambda model, batches: None, None, lambda ctx: (20 * [[0]], None))
"""
GIBIBYTE = """
import torch, umbel

app = umbel.torch.federate(lambda: torch.nn.Linear(2**14, 2**14, False), lambda model, batches: None, None, lambda: 0)
"""
NEEDS_PROC = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
TIED = """
import umbel
from umbel.sdk.api import Frozen, Tensors
import numpy as np

class App(umbel.Client):
    def initial(self, ctx):
        one = np.ones(2)
        made = Tensors({"0.w": one, "1.w": one, "0.f": Frozen(one), "1.f": Frozen(one), "2.w": np.ones(2)})
        made.tied, made.addresses = [("0.w", "1.w"), ("0.f", "1.f")], {}
        return made

    num_examples = fit = None

app = App()
"""


def manifest(folder: Path, module: str, code: str, rounds: int = 1, **more: Any) -> Path:
    (folder / f"{module}.py").write_text(code)
    model = {"initial": {"from": "Checkpoint", "uri": str(folder / "model.safetensors")}, **more}
    job = umbel.Job(f"{module}:app", rounds=rounds, evaluation={"everyRounds": 0}, model=model)
    (folder / "job.yaml").write_text(job.yaml())
    return folder / "job.yaml"


def spooled(job: Any) -> Any:
    server = job.spec.server.model_copy(update={"spool": "Encrypted"})
    return job.model_copy(update={"spec": job.spec.model_copy(update={"server": server})})


def test_a_wider_file_with_a_surplus_tensor_loses_no_update(tmp_path: Path, capsys) -> None:
    save_file({"w": np.ones(1, "float32"), "mask": np.ones(4, "float32")}, tmp_path / "model.safetensors")
    run = umbel.simulate(manifest(tmp_path, "one_moves", ONE_SILO_MOVES, 12), out=tmp_path / "run")
    assert "4 of its values are not used, such as those of 'mask'" in " ".join("".join(capsys.readouterr()).split())
    assert {name: (a.dtype.name, a.tolist()) for name, a in run.model.items()} == {"w": ("bfloat16", [1 + 4 * 2**-7])}


def test_a_silo_says_if_it_trains_a_wider_model_in_half_precision(tmp_path: Path, capsys) -> None:
    """Without `initial`, the server takes the file's types."""
    save_file({"w": np.ones(1, "float32")}, tmp_path / "model.safetensors")
    umbel.simulate(manifest(tmp_path, "narrows", ONE_SILO_MOVES.replace("initial", "unused")), out=tmp_path / "run")
    assert "'w' came back from training in half precision" in " ".join("".join(capsys.readouterr()).split())


def test_a_frozen_tensor_is_recognized_in_the_type_of_the_app() -> None:
    values, specs = np.full(2, 1.001, "float32"), {"w": ("bfloat16", (2,)), "base": ("bfloat16", (2,))}
    app = LoadedModel({}, [], {"base": digest(values.astype("bfloat16"))}, specs=specs)
    found = fitted(LoadedModel({"w": values, "base": values}, [], marked=False), app)
    assert (list(found.arrays), found.frozen) == (["w"], app.frozen)


@pytest.mark.parametrize(
    ("arrays", "marked", "fault"),
    [
        (
            {"v": np.ones(2)},
            False,
            r"lacks 1 of the model's 1 tensors, such as 'w' \(it has 'v'\); specify a checkpoint",
        ),
        ({"w": np.ones(3)}, False, r"'w' has shape \(3,\), but \(2,\) in the model"),
        ({"w": np.array([0, -1e5])}, False, "'w' has values that are too large for the model's float16"),
        ({"w": np.ones(2, "int8"), "scale": np.ones(1)}, False, "'w' is int8, but float16 in the model; .* quantized"),
        ({"w": np.ones(3)}, True, r"'w' has shape \(3,\)"),
    ],
)
def test_what_cannot_be_matched_is_refused(arrays: Any, marked: bool, fault: str) -> None:
    with pytest.raises(InitialModelError, match=rf"^spec\.model\.initial\.uri: {fault}"):
        fitted(LoadedModel(arrays, [], marked=marked), LoadedModel({}, [], specs={"w": ("float16", (2,))}))


@pytest.mark.process
@pytest.mark.parametrize("metadata", [None, {"buffers": "[]"}])
def test_a_server_a_dry_run_and_a_simulation_refuse_another_architecture(tmp_path: Path, metadata: Any) -> None:
    save_file({"other": np.ones(1, "bfloat16")}, tmp_path / "model.safetensors", metadata)
    path = manifest(tmp_path, "another_kind", ONE_SILO_MOVES)
    with pytest.raises(InitialModelError, match="lacks 1 of the model's 1 tensors"):
        asyncio.run(initial_model(resolve(load(path)), [str(tmp_path)]))
    with pytest.raises(CliError, match="lacks 1 of the model's 1 tensors"):
        model_size(resolve(load(path)), tmp_path)
    with pytest.raises(CliError, match="lacks 1 of the model's 1 tensors"):
        umbel.simulate(path, out=tmp_path / "run", quiet=True)


@pytest.mark.process
@pytest.mark.parametrize(
    ("more", "spool", "dtype"),
    [
        ("", False, "bfloat16"),
        ("np.empty(2**31, 'uint8')", True, "bfloat16"),  # only allocated
        pytest.param("held = np.ones(2**28, 'uint8')", False, "float32", marks=NEEDS_PROC),
        pytest.param("held = np.ones(2**28, 'uint8')", True, "float32", marks=NEEDS_PROC),
    ],
)
async def test_a_result_gets_the_types_of_an_app_that_the_server_can_afford(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any, more: str, spool: bool, dtype: str
) -> None:
    monkeypatch.setattr("umbel.server.initial_model.container_limit", lambda: 2**40 if spool else 350 * 2**20)
    if spool:
        monkeypatch.setattr("umbel.server.initial_model.SPOOL_CHECK_BYTES", 150 * 2**20)
    save_file({"w": np.ones(1, "float32")}, tmp_path / "model.safetensors", {"buffers": "[]"})
    job = resolve(load(manifest(tmp_path, "affords", ONE_SILO_MOVES + more)))
    found = await initial_model(spooled(job) if spool else job, [str(tmp_path)])
    assert [tensor.dtype for tensor in found.layout(found.arrays).tensors] == [dtype]
    assert ("needs more than the 150 MiB available; the file" in capsys.readouterr().err) == (dtype == "float32")


@pytest.mark.frameworks
async def test_with_the_spool_a_result_is_compared_with_a_module_that_would_not_fit(tmp_path: Path) -> None:
    save_file({"weight": np.ones((2, 2), "float32")}, tmp_path / "model.safetensors", {"buffers": "[]"})
    job = spooled(resolve(load(manifest(tmp_path, "gibibyte", GIBIBYTE))))
    with pytest.raises(InitialModelError, match=r"'weight' has shape \(2, 2\), but \(16384, 16384\) in the model"):
        await initial_model(job, [str(tmp_path)])


@pytest.mark.process
@pytest.mark.parametrize(
    ("changed", "fault"),
    [
        ("1.w", r"different values for '0\.w' and '1\.w', which your model ties; untie"),
        ("1.f", r"different values for '0\.f' and '1\.f'"),
        ("3.w", r"more layers than your model, such as the layer of '3\.w'"),
        ("2.w", ""),  # private
        ("3.mask", ""),
    ],
)
async def test_a_server_compares_ties_and_layers(tmp_path: Path, changed: str, fault: str) -> None:
    arrays = {name: np.ones(2) for name in ("0.w", "1.w", "0.f", "1.f")} | {changed: np.zeros(2)}
    save_file(arrays, tmp_path / "model.safetensors")
    job = resolve(load(manifest(tmp_path, "ties", TIED, localParameters=["2.*"])))
    if fault:
        with pytest.raises(InitialModelError, match=fault):
            await initial_model(job, [str(tmp_path)])
    else:
        assert list((await initial_model(job, [str(tmp_path)])).arrays) == ["0.w"]


@pytest.mark.frameworks
@pytest.mark.parametrize("prefix", ["", "transformer."], ids=["same names", "renamed"])
@pytest.mark.parametrize(("other", "fault"), [({"tied": False}, "different values"), ({"layers": 2}, "more layers")])
def test_another_model_of_transformers_is_refused(tmp_path: Path, prefix: str, other: Any, fault: str) -> None:
    path = manifest(tmp_path, "language", LANGUAGE)
    stored = runpy.run_path(str(tmp_path / "language.py"))["network"](**other).state_dict()
    save_file({name.removeprefix(prefix): t.numpy() for name, t in stored.items()}, tmp_path / "model.safetensors")
    with pytest.raises(umbel.UmbelError, match=rf"spec\.model\.initial\.uri: has {fault}"):
        umbel.simulate(path, out=tmp_path / "run", quiet=True)


@pytest.mark.frameworks
@pytest.mark.parametrize("surplus", ["transformer.h.0.attn.bias", "score.weight"])
def test_a_tensor_that_transformers_knows_as_obsolete_needs_no_warning(tmp_path: Path, capsys, surplus: str) -> None:
    path = manifest(tmp_path, "obsolete", LANGUAGE)
    stored = runpy.run_path(str(tmp_path / "obsolete.py"))["network"]().state_dict()
    arrays = {name: tensor.numpy() for name, tensor in stored.items()} | {surplus: np.ones(4, "float32")}
    save_file(arrays, tmp_path / "model.safetensors")
    umbel.simulate(path, out=tmp_path / "run")
    assert ("values are not used" in " ".join("".join(capsys.readouterr()).split())) == (surplus == "score.weight")


@pytest.mark.frameworks
async def test_transformers_renames_the_tensors_of_its_own_checkpoint(tmp_path: Path) -> None:
    from safetensors.numpy import load_file

    path = manifest(tmp_path, "vision", VISION)
    base = runpy.run_path(str(tmp_path / "vision.py"))["network"]()
    base.save_pretrained(tmp_path)
    stored, right = load_file(tmp_path / "model.safetensors"), {n: t.tolist() for n, t in base.state_dict().items()}
    assert stored.keys() != right.keys()
    found = await initial_model(resolve(load(path)), [str(tmp_path)])
    assert {name: array.tolist() for name, array in found.arrays.items()} == right
    assert not found.warning

    save_file({n: a for n, a in stored.items() if n != "classifier.bias"}, tmp_path / "model.safetensors")
    with pytest.raises(umbel.UmbelError, match=r"lacks 1 of .* such as 'classifier\.bias'"):
        umbel.simulate(path, out=tmp_path / "run", quiet=True)
