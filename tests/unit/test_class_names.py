"""A class's name and the first sentence of its docstring tell a reader what the class is."""

import ast
import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[2]
# The classes at the top of each module. Those that protoc generates are always written with their module, as `pb.Task`.
CLASSES = [
    (path.relative_to(ROOT).as_posix(), node)
    for package in ("runtime", "operator")
    for path in sorted((ROOT / package).rglob("*.py"))
    if not path.stem.endswith("_pb2")
    for node in ast.parse(path.read_text("utf-8")).body
    if isinstance(node, ast.ClassDef)
]

# The names that exactly two classes may have, with the reason.
SHARED = {
    "Evaluation": "umbel.Evaluation and umbel.job.Evaluation are both released",
    "Strategy": "umbel.Strategy and umbel.job.Strategy are both released",
    "Silo": "umbel.job.Silo is released, and so is the type that the methods of umbel.Algorithm get",
    "Limits": "umbel.job.Limits and umbel.wire.transport.Limits are both released",
    "Refusal": "umbel.Refusal is public, and umbel.wire.transport.Refusal is released",
    **dict.fromkeys(("FedAdagrad", "FedAdam", "FedYogi"), "manifests name Flower's variant as module:Class"),
}


def test_no_two_classes_have_the_same_name() -> None:
    files = defaultdict(list)
    for file, node in CLASSES:
        files[node.name].append(file)
    assert {name: found for name, found in files.items() if len(found) > (2 if name in SHARED else 1)} == {}
    assert [name for name in SHARED if len(files[name]) < 2] == [], "remove these from SHARED"


def test_no_docstring_of_a_class_begins_with_a_parameter() -> None:
    begins_with_parameter = re.compile(r"`|\w+:\s")
    docstrings = {f"{file}: {node.name}": ast.get_docstring(node) or "" for file, node in CLASSES}
    assert [place for place, text in docstrings.items() if begins_with_parameter.match(text)] == []
