"""umbel_pb2 is generated from umbel.proto, and docs/reference/protocol.md explains all its names."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from umbel.wire import umbel_pb2 as pb

WIRE = Path(pb.__file__).parent
ROOT = WIRE.parents[2]


def without_version(code: str) -> str:
    """Removes the compiler's version and the type of an optional flag, the only differences between two versions."""
    code = re.sub(r"# Protobuf Python Version: .*|^    \d+,$", "", code, flags=re.MULTILINE)
    return code.replace("_Optional[bool]", "bool")


@pytest.mark.parametrize("name", ["umbel_pb2.py", "umbel_pb2.pyi"])
def test_the_generated_code_is_of_this_proto(tmp_path: Path, name: str) -> None:
    out = [f"--python_out={tmp_path}", f"--pyi_out={tmp_path}"]
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{WIRE}", *out, "umbel.proto"]
    subprocess.run(command, check=True, capture_output=True, cwd=tmp_path)
    made, kept = (without_version((folder / name).read_text()) for folder in (tmp_path, WIRE))
    assert made == kept, "run hack/proto"


def test_the_oldest_protobuf_that_is_allowed_can_load_the_generated_code() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    (allowed,) = (re.fullmatch(r"protobuf>=(\d+)\.(\d+)", d) for d in project["dependencies"] if "protobuf" in d)
    made_by = re.search(r"# Protobuf Python Version: (\d+)\.(\d+)", (WIRE / "umbel_pb2.py").read_text())
    assert allowed
    assert made_by
    assert tuple(map(int, made_by.groups())) <= tuple(map(int, allowed.groups()))


def named() -> list[str]:
    kinds = (pb.RejectReason, pb.AckCode, pb.RefusalReason, pb.Phase)
    messages = [*pb.ClientMessage.DESCRIPTOR.fields, *pb.ServerMessage.DESCRIPTOR.fields]
    codes = [name for kind in kinds for name in list(kind.keys()) if "UNSPECIFIED" not in name]
    return codes + [field.message_type.name for field in messages]


@pytest.mark.parametrize("name", named())
def test_the_page_on_the_protocol_explains_every_code_and_message(name: str) -> None:
    assert name in (ROOT / "docs/reference/protocol.md").read_text()
