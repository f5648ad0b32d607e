"""`umbel verify` tells whether a file is the model of a record."""

import hashlib
import json
import struct
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import save_file

from umbel.cli.main import run
from umbel.provenance.digest import READ_BYTES, describe_stored_tensors, digest_tensors

SHARED = {"w": np.array([[1, 2]], np.float32), "b": np.array(3, np.int64)}
# Written out by hand, because other programs must be able to compute the same.
HASHED = b'["b","I64",[]]\n' + struct.pack("<q", 3) + b'["w","F32",[1,2]]\n' + struct.pack("<2f", 1, 2)
DIGEST = f"sha256:{hashlib.sha256(HASHED).hexdigest()}"
RECORD = {
    "format": 1,
    "round": 7,
    "manifest": {"metadata": {"name": "j"}},
    "tensors": {"digest": DIGEST, "names": ["b", "w"]},
}


def verify(folder: Path, arrays: dict[str, Any] | bytes, record: bytes | None = json.dumps(RECORD).encode()) -> int:
    model = folder / "m.safetensors"
    if isinstance(arrays, bytes):
        model.write_bytes(arrays)
    else:
        save_file(arrays, model, {"round": "7"})
    if record is not None:
        (folder / "m.record.json").write_bytes(record)
    return run(["verify", str(model)])


def test_the_digest_is_the_documented_one() -> None:
    assert digest_tensors(SHARED) == DIGEST


@pytest.mark.parametrize("size", [0, READ_BYTES, 2 * READ_BYTES + 1])
def test_a_file_that_is_read_in_pieces_has_the_documented_digest(tmp_path: Path, size: int) -> None:
    values = np.random.default_rng(0).integers(0, 256, size, np.uint8)
    save_file({"a": values, **SHARED, "z": np.array([7], np.uint8)}, tmp_path / "m.safetensors", {"round": "7"})
    hashed = b'["a","U8",[%d]]\n' % size + values.tobytes() + HASHED + b'["z","U8",[1]]\n\x07'
    assert describe_stored_tensors(tmp_path / "m.safetensors") == {
        "digest": f"sha256:{hashlib.sha256(hashed).hexdigest()}",
        "names": ["a", "b", "w", "z"],
    }


@pytest.mark.parametrize(
    ("arrays", "code", "text"),
    [
        (SHARED, 0, f"is the model of j after round 7; the digest of its tensors (not of the file) is {DIGEST}"),
        (SHARED | {"head": np.zeros(2)}, 0, "its other tensors (1) are not in the record, and were not checked"),
        (SHARED | {"w": np.array([[1, 2.0000002]], np.float32)}, 1, f"and not {DIGEST}"),
        (SHARED | {"w": np.array([1, 2], np.float32)}, 1, f"and not {DIGEST}"),
        ({"w": SHARED["w"]}, 1, "lacks 1 of its tensors, such as 'b'"),
        (b"PK\x03\x04 a pickle", 2, "is not a safetensors file"),
        (b"", 2, "is not a safetensors file"),
    ],
)
def test_a_file_is_checked(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], arrays: Any, code: int, text: str
) -> None:
    assert verify(tmp_path, arrays) == code
    assert text in "".join(capsys.readouterr())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_record_that_windows_has_saved_again_is_read(tmp_path: Path, encoding: str) -> None:
    assert verify(tmp_path, SHARED, json.dumps(RECORD, indent=1).replace("\n", "\r\n").encode(encoding)) == 0


@pytest.mark.parametrize(
    ("record", "text"),
    [
        (None, "has no provenance record; Umbel 0.5 and earlier did not write records"),
        (b"", "is not a model record"),
        (b"[1]", "is not a model record"),
        (json.dumps(RECORD | {"tensors": {"digest": DIGEST, "names": []}}).encode(), "is not a model record"),
        (json.dumps(RECORD | {"format": 2}).encode(), "is from a later release"),
    ],
)
def test_without_a_usable_record_nothing_is_confirmed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], record: bytes | None, text: str
) -> None:
    assert verify(tmp_path, SHARED, record) == 2
    assert text in capsys.readouterr().err
