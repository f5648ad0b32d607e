"""Where the first model comes from, and what is said when there is none."""

import json
import re
import struct
from pathlib import Path

import fsspec
import numpy as np
import pytest
from safetensors.numpy import save_file

from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.rounds.saved_state import SavedState
from umbel.server import initial_model
from umbel.server.initial_model import InitialModelError
from umbel.server.starting_state import starting_state
from umbel.server.storage import tensors
from umbel.server.storage.model_uri import ModelUriError
from umbel.tensors.frozen import digest
from umbel.tensors.layout import Layout, LayoutError

from . import disk
from .starting import begin, of_file
from .things import job

APP = """
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        {initial}

    def num_examples(self, ctx):
        raise AssertionError("no data at the server")

    fit = num_examples

app = App()
"""
MODEL = """return {
            "head.weight": np.full((2, 2), ctx.config["fill"], np.float32),
            "body.weight": ctx.generator.normal(size=3),
            "body.mean": umbel.buffer(np.zeros(3, np.float32)),
            "steps": np.int64(7),
        }"""


def write_app(folder: Path, initial: str) -> None:
    (folder / "fresh.py").write_text(APP.format(initial=initial))


# ---- the last checkpoint


async def test_a_checkpoint_comes_before_everything_else(tmp_path: Path) -> None:
    disk.save(disk.store(tmp_path / "state"), 4)
    found = await begin(tmp_path)  # there is no app
    assert (found.round, found.down) == (4, disk.LAYOUT)
    assert found.up == disk.LAYOUT.update_layout()
    assert found.state == {"engine": {"round": 4}}
    assert np.array_equal(found.strategy_state["momentum"], np.full(4, 4.0))
    assert np.array_equal(found.model, disk.model(4))
    assert found.info is not None


async def test_a_continued_job_starts_from_the_earlier_jobs_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    weights = np.array([1.0, 2.0])
    layout = Layout.of({"w": weights})
    model = layout.empty()
    layout.views(model)["w"][:] = weights
    earlier = disk.store(tmp_path / "earlier/checkpoints", uid="earlier")
    earlier.save(1, model, layout, {}, {"engine": SavedState(committed=1).to_json()})
    monkeypatch.setenv(STATE_VARIABLE, str(tmp_path / "earlier"))
    monkeypatch.setenv(JOB_VARIABLE, "earlier")
    save_file({"w": np.zeros(2)}, tmp_path / "initial.safetensors")
    first = job(initial={"from": "Checkpoint", "uri": str(tmp_path / "initial.safetensors")})
    continued = first.model_copy(update={"spec": first.spec.model_copy(update={"continue_from": "earlier"})})
    found = await starting_state(continued, disk.store(tmp_path / "own/checkpoints"), [])
    assert (found.round, found.down.views(found.model)["w"].tolist()) == (1, [1.0, 2.0])


# ---- the app's `initial`


@pytest.mark.process
async def test_the_app_makes_the_model_and_marks_its_buffers(tmp_path: Path) -> None:
    write_app(tmp_path, MODEL)
    found = await begin(tmp_path)
    views = found.down.views(found.model)
    assert views["head.weight"].tolist() == [[0.5, 0.5], [0.5, 0.5]]
    assert views["steps"].shape == ()
    assert int(views["steps"]) == 7
    assert [t.name for t in found.down.tensors if t.buffer] == ["body.mean"]
    assert (found.info, found.round, found.state) == (None, 0, {})
    again = await begin(tmp_path)
    assert again.model.tobytes() == found.model.tobytes(), "the same seed makes the same model"


@pytest.mark.process
async def test_local_parameters_are_left_out_of_the_model(tmp_path: Path) -> None:
    write_app(tmp_path, MODEL)
    found = await begin(tmp_path, local_parameters=["head.*", "body.mean"])
    assert {t.name for t in found.down.tensors} == {"body.weight", "steps"}
    assert not any(t.buffer for t in found.down.tensors)


@pytest.mark.process
@pytest.mark.essential
@pytest.mark.parametrize(
    ("initial", "fault"),
    [
        (
            "raise RuntimeError('no such\\n  weights')",
            "spec.app.client: `initial` raised RuntimeError: no such weights",
        ),
        (
            "return {'w': np.ones(2, np.complex64)}",
            "spec.app.client: `initial` returned 'w' as complex64; use one of float32, float64",
        ),
        ("import os; os._exit(3)", "spec.app.client: the process that ran `initial` exited with status 3"),
        (
            "import os; os.kill(os.getpid(), 9)",
            "spec.app.client: the process that ran `initial` was killed by SIGKILL; the machine may be out of memory",
        ),
    ],
)
async def test_an_app_without_a_model_is_one_line(tmp_path: Path, initial: str, fault: str) -> None:
    write_app(tmp_path, initial)
    with pytest.raises(InitialModelError) as raised:
        await begin(tmp_path)
    assert str(raised.value).startswith(fault)
    assert "\n" not in str(raised.value)
    assert disk.store(tmp_path / "state").load() is None


@pytest.mark.process
async def test_what_user_code_raised_is_shown_with_where_but_once(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    write_app(tmp_path, "raise RuntimeError('out of luck')")
    with pytest.raises(InitialModelError, match="raised RuntimeError: out of luck"):
        await begin(tmp_path)
    said = capfd.readouterr().err
    assert "fresh.py" in said
    assert "umbel: `initial` raised" not in said
    assert said.endswith("\n")


@pytest.mark.process
async def test_an_app_that_takes_for_ever_is_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(initial_model, "INITIAL_SECONDS", 0.05)
    write_app(tmp_path, "import time; time.sleep(600)")
    with pytest.raises(InitialModelError, match=r"`initial` took longer than 0\.05 s"):
        await begin(tmp_path)


# ---- a model file


def write_checkpoint(path: Path) -> None:
    tensors.write_model(path, disk.LAYOUT, disk.model(1))


@pytest.mark.parametrize("scheme", ["", "file://"])
async def test_a_model_saved_by_umbel_is_loaded_unchanged(tmp_path: Path, scheme: str) -> None:
    write_checkpoint(tmp_path / "m.safetensors")
    found = await of_file(tmp_path, f"{scheme}{tmp_path / 'm.safetensors'}")
    assert found.down == disk.LAYOUT
    assert np.array_equal(found.model, disk.model(1))
    assert (found.info, found.round) == (None, 0)


async def test_from_any_file_system_of_fsspec(tmp_path: Path) -> None:
    write_checkpoint(tmp_path / "m.safetensors")
    fsspec.filesystem("memory").pipe("/models/m.safetensors", (tmp_path / "m.safetensors").read_bytes())
    found = await of_file(tmp_path, "memory://models/m.safetensors")
    assert found.down == disk.LAYOUT
    assert np.array_equal(found.model, disk.model(1))


@pytest.mark.process
async def test_the_app_says_which_tensors_of_a_foreign_file_are_buffers_or_frozen(tmp_path: Path) -> None:
    write_app(
        tmp_path,
        """from umbel.sdk.api import Frozen
        ones = np.ones(3)
        return {"w": ones, "mean": umbel.buffer(ones), "same": Frozen(ones), "other": Frozen(ones)}""",
    )
    arrays = {"w": np.ones(3), "mean": np.ones(3), "same": np.ones(3), "other": np.zeros(3)}
    save_file(arrays, tmp_path / "m", {"format": "pt"})
    found = await of_file(tmp_path, str(tmp_path / "m"))
    assert {t.name: t.buffer for t in found.down.tensors} == {"w": False, "mean": True, "other": False}
    assert dict(found.down.frozen) == {"same": digest(np.ones(3))}


@pytest.mark.process
@pytest.mark.parametrize("prefix", ["", "module.", "_orig_mod.", "model.net."])
async def test_names_get_rid_of_a_prefix_that_the_app_does_not_have(tmp_path: Path, prefix: str) -> None:
    write_app(tmp_path, "return {'a.w': np.ones(2), 'b.w': np.ones(2), 'w': np.ones(2)}")
    save_file({f"{prefix}{name}": np.full(2, 7.0) for name in ("a.w", "b.w", "w")}, tmp_path / "m", {"format": "pt"})
    found = await of_file(tmp_path, str(tmp_path / "m"))
    assert {t.name for t in found.down.tensors} == {"a.w", "b.w", "w"}


@pytest.mark.process
async def test_a_fault_of_initial_is_told_if_the_file_does_not_name_its_buffers(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_app(tmp_path, "raise OSError('no connection')")
    save_file({"w": np.ones(2)}, tmp_path / "m")
    await of_file(tmp_path, str(tmp_path / "m"))
    assert re.search(r"OSError: no connection \(.*\); so the buffers", capsys.readouterr().err)
    with_momentum = job().spec.model_copy(
        update={"strategy": job().spec.strategy.model_copy(update={"name": "FedAvgM"})}
    )
    found = initial_model.read_safetensors(tmp_path / "m")
    with pytest.raises(InitialModelError, match="no connection; so the buffers"):
        initial_model.without_app(found, job().model_copy(update={"spec": with_momentum}), "no connection")


@pytest.mark.process
async def test_a_mistyped_pattern_is_refused_with_a_file_too(tmp_path: Path) -> None:
    write_app(tmp_path, MODEL)
    write_checkpoint(tmp_path / "m")
    with pytest.raises(InitialModelError, match="matches no tensor of the model with 'heads"):
        await of_file(tmp_path, str(tmp_path / "m"), local_parameters=["heads.*"])


async def test_a_file_of_another_program_has_no_buffers(tmp_path: Path) -> None:
    save_file({"w": np.ones((2, 3), np.float32), "n": np.arange(4)}, tmp_path / "m", {"format": "pt"})
    found = await of_file(tmp_path, str(tmp_path / "m"))
    assert not any(t.buffer for t in found.down.tensors)
    assert found.down.views(found.model)["n"].tolist() == [0, 1, 2, 3]


async def test_local_parameters_of_a_file_stay_out(tmp_path: Path) -> None:
    write_checkpoint(tmp_path / "m")
    found = await of_file(tmp_path, str(tmp_path / "m"), local_parameters=["precise", "mean"])
    assert {t.name for t in found.down.tensors} == {t.name for t in disk.LAYOUT.tensors} - {"precise", "mean"}


async def test_local_parameters_that_match_every_tensor_are_refused(tmp_path: Path) -> None:
    write_checkpoint(tmp_path / "m")
    with pytest.raises(
        InitialModelError,
        match=r"^spec\.model\.localParameters: matches every tensor; at least one tensor must be shared",
    ):
        await of_file(tmp_path, str(tmp_path / "m"), local_parameters=["*"])


@pytest.mark.parametrize("content", [b"", b"not safetensors", b"\x08\0\0\0\0\0\0\0{}      x"])
async def test_another_kind_of_file_is_one_line(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "m").write_bytes(content)
    with pytest.raises((InitialModelError, LayoutError)) as raised:
        await of_file(tmp_path, str(tmp_path / "m"))
    assert str(raised.value).startswith("spec.model.initial.uri: not a safetensors file (")
    assert "\n" not in str(raised.value)


@pytest.mark.parametrize("content", [b"PK\x03\x04" * 100, b"\x80\x02}q\0."], ids=["torch.save", "pickle"])
async def test_a_file_of_torch_save_is_named_with_what_converts_it(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "m.pt").write_bytes(content)
    with pytest.raises(InitialModelError, match=r"^spec\.model\.initial\.uri: is a torch\.save file, .*; convert it"):
        await of_file(tmp_path, str(tmp_path / "m.pt"))


async def test_files_of_numpy_and_keras_are_named_too(tmp_path: Path) -> None:
    np.savez(tmp_path / "m.npz", w=np.ones(2))
    (tmp_path / "m.h5").write_bytes(b"\x89HDF\r\n\x1a\n")
    for name, said in (
        ("m.npz", r"a numpy\.savez file, .*numpy\.load"),
        ("m.h5", "a Keras file, .*umbel.keras.federate"),
    ):
        with pytest.raises(InitialModelError, match=rf"^spec\.model\.initial\.uri: is {said}"):
            await of_file(tmp_path, str(tmp_path / name))


@pytest.mark.process
async def test_a_config_at_its_bounds_reaches_the_app(tmp_path: Path) -> None:
    """The config is longer than a single command-line argument may be."""
    write_app(tmp_path, "return {'length': np.array(sum(len(v) for v in ctx.config.values()))}")
    found = await begin(tmp_path, {f"k{n}": "ü" * 4096 for n in range(64)})
    assert found.down.views(found.model)["length"] == 64 * 4096


@pytest.mark.parametrize(("code", "size"), [("F8_E4M3", 1), ("C64", 8), ("U64", 8)])
async def test_another_kind_of_number_is_refused_with_a_remedy(tmp_path: Path, code: str, size: int) -> None:
    header = json.dumps({"w": {"dtype": code, "shape": [3], "data_offsets": [0, 3 * size]}}).encode()
    (tmp_path / "m").write_bytes(struct.pack("<Q", len(header)) + header + bytes(3 * size))
    with pytest.raises(InitialModelError) as raised:
        await of_file(tmp_path, str(tmp_path / "m"))
    assert str(raised.value).startswith(f"spec.model.initial.uri: tensor 'w' is {code}; convert it to F32")
    assert "\n" not in str(raised.value)


async def test_a_value_that_is_not_finite_is_refused(tmp_path: Path) -> None:
    save_file({"w": np.array([1.0, np.inf], np.float32)}, tmp_path / "m")
    with pytest.raises(
        InitialModelError, match=r"^spec\.model\.initial\.uri: tensor 'w' contains a NaN or infinite value"
    ):
        await of_file(tmp_path, str(tmp_path / "m"))


@pytest.mark.parametrize("buffers", ["not json", "7", json.dumps(["nobody"]), json.dumps([["w"]])])
async def test_metadata_that_lists_no_tensors_is_refused(tmp_path: Path, buffers: str) -> None:
    save_file({"w": np.ones(2, np.float32)}, tmp_path / "m", {"buffers": buffers})
    with pytest.raises(
        InitialModelError, match=r"^spec\.model\.initial\.uri: its metadata `buffers` is not a JSON list"
    ):
        await of_file(tmp_path, str(tmp_path / "m"))


async def test_a_file_that_is_not_there_names_the_field(tmp_path: Path) -> None:
    with pytest.raises(ModelUriError, match=r"^spec\.model\.initial\.uri: cannot read "):
        await of_file(tmp_path, str(tmp_path / "none"))


async def test_the_copy_is_removed_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(scratch))
    write_checkpoint(tmp_path / "m")
    (tmp_path / "bad").write_bytes(b"bad")
    await of_file(tmp_path, str(tmp_path / "m"))
    with pytest.raises(InitialModelError):
        await of_file(tmp_path, str(tmp_path / "bad"))
    assert list(scratch.iterdir()) == []
