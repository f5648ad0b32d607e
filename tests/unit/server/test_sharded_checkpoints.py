"""A job starts from a checkpoint in several files, or from a Hugging Face model's folder."""

import json
from pathlib import Path
from typing import Any

import fsspec
import numpy as np
import pytest
from safetensors.numpy import load_file, save_file

from umbel.errors import UmbelError
from umbel.server.initial_model import from_file
from umbel.server.storage import tensors
from umbel.tensors.layout import Layout

INDEX = "model.safetensors.index.json"
FILES = {"a": "one.safetensors", "b": "two.safetensors"}


def checkpoint(folder: Path, **index: Any) -> Path:
    folder.mkdir()
    for value, (name, file) in enumerate(FILES.items(), 5):
        save_file({name: np.full(2, value, "bfloat16")}, folder / file)
    (folder / INDEX).write_text(json.dumps({"metadata": {"total_size": 8}, "weight_map": FILES, **index}))
    return folder


def in_a_store(folder: Path) -> str:
    for file in folder.iterdir():
        fsspec.filesystem("memory").pipe(str(file), file.read_bytes())
    return f"memory://{folder}"


@pytest.mark.parametrize("place", [str, in_a_store])
@pytest.mark.parametrize("name", ["", INDEX])
def test_a_folder_or_its_index_is_read(tmp_path: Path, place: Any, name: str) -> None:
    found = from_file(f"{place(checkpoint(tmp_path / 'base'))}/{name}")
    assert {name: array.tolist() for name, array in found.arrays.items()} == {"a": [5, 5], "b": [6, 6]}
    assert not found.marked


def test_the_index_may_declare_buffers_and_shards_may_be_links(tmp_path: Path) -> None:
    base = checkpoint(tmp_path / "base", metadata={"buffers": ["b"]})
    (base / FILES["a"]).symlink_to((base / FILES["a"]).rename(tmp_path / "blob"))
    found = from_file("base", [tmp_path])
    assert (list(found.arrays), found.buffers, found.marked) == (["a", "b"], ["b"], True)


def test_a_single_file_keeps_the_order_in_which_the_library_reads_it(tmp_path: Path) -> None:
    """That order is the model's layout, on which the codecs' rounding depends."""
    file = tmp_path / "model.safetensors"
    tensors.write_arrays(file, {name: np.ones(3) for name in "zamb"})
    assert list(from_file(str(tmp_path)).arrays) == list(load_file(file))


@pytest.mark.parametrize("place", [str, in_a_store])
@pytest.mark.parametrize(
    ("weight_map", "fault"),
    [
        ({**FILES, "c": "three"}, r"the shard 'three' is missing \(1 of 3\); put every shard"),
        ({"a": "../base/one.safetensors"}, "which is outside its folder; put the shard"),
        ({"a": "/one.safetensors"}, "which is outside its folder; put the shard"),
        ({"a": FILES["b"]}, "disagree on whether the shard contains 'a'; use the index"),
        ({"a": INDEX}, f"the shard '{INDEX}': not a safetensors file"),
        *((wrong, "has no `weight_map` from tensors to files") for wrong in (None, {}, "text", {"a": 1})),
    ],
)
def test_a_bad_index_is_one_line(tmp_path: Path, place: Any, weight_map: Any, fault: str) -> None:
    with pytest.raises(UmbelError, match=rf"^spec\.model\.initial\.uri: .*{fault}.*\Z"):
        from_file(f"{place(checkpoint(tmp_path / 'base', weight_map=weight_map))}/")


def test_a_folder_that_cannot_be_used_says_what_would_be_right(tmp_path: Path) -> None:
    with pytest.raises(UmbelError, match=r"has neither model\.safetensors nor .*; write it with `save_pretrained`"):
        from_file(str(tmp_path))
    with pytest.raises(UmbelError, match="end it with / if it is a folder"):
        from_file(in_a_store(checkpoint(tmp_path / "base")))


@pytest.mark.frameworks
def test_shards_of_transformers_come_back_through_from_pretrained(tmp_path: Path) -> None:
    import torch
    from transformers import GPT2Config, GPT2LMHeadModel

    base = GPT2LMHeadModel(GPT2Config(vocab_size=50, n_positions=8, n_embd=8, n_layer=2, n_head=2)).bfloat16()
    base.save_pretrained(tmp_path / "base", max_shard_size=1500)
    assert (tmp_path / "base" / INDEX).exists()
    arrays = from_file(str(tmp_path / "base")).arrays
    layout = Layout.of(arrays)
    layout.pack(arrays, model := layout.empty())
    base.config.save_pretrained(tmp_path)
    tensors.write_model(tmp_path / "model.safetensors", layout, model)
    loaded = GPT2LMHeadModel.from_pretrained(tmp_path).bfloat16()
    torch.testing.assert_close(loaded.state_dict(), base.state_dict(), rtol=0, atol=0)
