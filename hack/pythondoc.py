#!/usr/bin/env python3
"""Writes docs/reference/python.md from the signatures and docstrings of the public names.

It reads the sources and imports none of them, so it needs no framework. A docstring has a description, and then the
sections `Args:`, `Attributes:`, `Raises:` and `Example:`. tests/unit/sdk/test_public_names.py checks them.

.venv/bin/python hack/pythondoc.py          # prints it
.venv/bin/python hack/pythondoc.py --write  # replaces docs/reference/python.md
"""

from __future__ import annotations

import ast
import functools
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TARGET = ROOT / "docs/reference/python.md"
WIDTH, CODE_WIDTH = 120, 100
# Umbel's own modules call these members; a user's code does not.
INTERNAL = {"Context.turn_to", "Algorithm.close", "Algorithm.step", "Algorithm.state", "Algorithm.restore"}

# The chapters, with the most used names first: a title or a module, what it is for, and its names. A module's other
# names follow those that are listed.
CHAPTERS = (
    ("Running a job", "run, simulate and compare jobs from a script", "Job simulate run Run compare Comparison"),
    ("umbel.torch", "federate a PyTorch script", "federate load"),
    ("umbel.sklearn", "federate a scikit-learn script", ""),
    ("umbel.jax", "federate a JAX script", ""),
    ("umbel.keras", "federate a Keras script", ""),
    ("umbel.lightning", "federate a LightningModule", ""),
    ("umbel.transformers", "federate a Hugging Face `Trainer`", ""),
    ("umbel.flower", "run a Flower app", "federate"),
    (
        "A client of your own",
        "write a client as a class, or look up `ctx`",
        "Client Context Dataset read_table Update Evaluation buffer Buffer Proximal",
    ),
    (
        "umbel.metrics",
        "measure AUC, F1 or Dice over all silos",
        "auc average_precision precision recall f1 mean rmse r2",
    ),
    ("umbel.partition", "split one dataset for an experiment", "iid dirichlet shards quantity_skew natural_key"),
    ("Algorithms and strategies", "write an update rule of your own", "Algorithm Strategy"),
    (
        "Programs",
        "compute something from sums, without training",
        "question Silos QuestionContext ProgramContext Refusal SilosRefused ProgramError",
    ),
    ("Many clients at once", "speed up a large simulation", "Cohort Updates Evaluations"),
    ("Errors", "catch or raise Umbel's exceptions", "UmbelError Unsupported"),
)

HEAD = """\
# Python API

This page has every public name of `import umbel`, with its parameters and an example. If you are new to Umbel, begin
with [Writing a client](../train/writing-a-client.md), which shows how the parts go together."""

ABOUT_EXAMPLES = """\
The examples assume `import numpy as np` and `import umbel`. A block that begins with a file name, such as
`# client.py`, is a file in the working directory: a job imports its client by name, so the client must be in a file.
Tests run every example. `hack/pythondoc.py` makes this page from the docstrings."""

SECTION = re.compile(r"^(Args|Attributes|Raises|Example):\n", re.MULTILINE)
LISTS = {"Args": "Parameters", "Attributes": "Attributes", "Raises": "Raises"}
# In an example: a fenced file, an interactive session, or a paragraph.
EXAMPLE_BLOCK = re.compile(r"^```.*?^```$|^\S.*?(?=\n\n|\Z)", re.MULTILINE | re.DOTALL)

Definition = ast.FunctionDef | ast.ClassDef


def _file(module: str) -> Path | None:
    path = ROOT / "runtime" / module.replace(".", "/")
    return next((file for file in (path.with_suffix(".py"), path / "__init__.py") if file.exists()), None)


@functools.cache
def _tree(module: str) -> ast.Module:
    file = _file(module)
    assert file, f"{module} is no module of the runtime"
    return ast.parse(file.read_text("utf-8"))


def _imports(module: str) -> dict[str, str]:
    """Returns the module that each name is imported from."""
    nodes = (node for node in ast.walk(_tree(module)) if isinstance(node, ast.ImportFrom))
    return {alias.name: node.module or "" for node in nodes for alias in node.names}


def definition(module: str, name: str) -> Definition:
    """Returns the last definition of the name. For an overloaded function that is its implementation."""
    found = [node for node in _tree(module).body if isinstance(node, Definition) and node.name == name]
    return found[-1] if found else definition(_imports(module)[name], name)


def _exported(module: str) -> list[str]:
    (names,) = [
        n.value for n in _tree(module).body if isinstance(n, ast.Assign) and ast.unparse(n.targets) == "__all__"
    ]
    return ast.literal_eval(names)


def sections(node: Definition | ast.Module) -> dict[str, str]:
    """Returns the sections of a docstring by their titles. The description has the title ""."""
    description, *rest = SECTION.split(ast.get_docstring(node) or "")
    titled = {title: textwrap.dedent(text).strip() for title, text in zip(rest[::2], rest[1::2], strict=True)}
    return {"": description.strip(), **titled}


def items(section: str) -> list[tuple[str, str]]:
    """Returns the name and the text of each `name: text` in a section."""
    return re.findall(r"^(\w+): (.*(?:\n .*)*)", section, re.MULTILINE)


def _wrapped(text: str, indent: str = "") -> str:
    """Returns a paragraph as Markdown. Lines are not broken within code."""
    text = re.sub(r"`.*?`", lambda code: code[0].replace(" ", "\0"), " ".join(text.replace("``", "`").split()))
    return textwrap.fill(text, WIDTH, subsequent_indent=indent, break_on_hyphens=False).replace("\0", " ")


def _docstring(node: Definition | ast.Module) -> Iterator[str]:
    """Yields the docstring's blocks as Markdown."""
    for title, text in sections(node).items():
        if title in LISTS:
            yield f"**{LISTS[title]}**"
            yield "\n".join(_wrapped(f"- `{name}`: {meaning}", "  ") for name, meaning in items(text))
        elif title:
            yield f"**{title}**"
            yield from map(_example_block, EXAMPLE_BLOCK.findall(text))
        else:
            yield from map(_wrapped, filter(None, text.split("\n\n")))


def _example_block(block: str) -> str:
    if block.startswith(">>>"):
        return f"```pycon\n{block}\n```"
    return block if block.startswith("```") else _wrapped(block)


def _signature(name: str, node: ast.FunctionDef) -> str:
    """One line if that fits, and otherwise one line for each parameter."""
    pieces, depth = [""], 0
    for piece in ast.unparse(node.args).split(", "):
        pieces[-1] += piece
        depth += sum(map(piece.count, "([{")) - sum(map(piece.count, ")]}"))
        if depth:
            pieces[-1] += ", "
        else:
            pieces.append("")
    shown = [re.sub(r"(:.*?)=", r"\1 = ", piece, count=1) for piece in pieces if piece not in ("", "self", "cls")]
    returns = f" -> {ast.unparse(node.returns)}" if node.returns and node.name != "__init__" else ""
    line = f"{name}({', '.join(shown)}){returns}"
    if len(line) <= CODE_WIDTH:
        return line
    return "\n".join([f"{name}(", *(f"    {parameter}," for parameter in shown), f"){returns}"])


def _methods(node: Definition) -> dict[str, ast.FunctionDef]:
    body = node.body if isinstance(node, ast.ClassDef) else []
    return {method.name: method for method in body if isinstance(method, ast.FunctionDef)}


def _fields(node: Definition) -> dict[str, ast.AnnAssign]:
    body = node.body if isinstance(node, ast.ClassDef) else []
    fields = {ast.unparse(field.target): field for field in body if isinstance(field, ast.AnnAssign)}
    return {name: field for name, field in fields.items() if not name.startswith("_")}


def _field(name: str, field: ast.AnnAssign) -> str:
    """Returns a field with its default, unless a call makes that."""
    default = "" if field.value is None or isinstance(field.value, ast.Call) else f" = {ast.unparse(field.value)}"
    return f"{name}: {ast.unparse(field.annotation)}{default}"


def _declaration(node: Definition) -> str:
    if isinstance(node, ast.FunctionDef):
        if {"property", "cached_property"} & set(map(ast.unparse, node.decorator_list)):
            return f"{node.name}: {ast.unparse(node.returns) if node.returns else 'Any'}"
        return _signature(node.name, node)
    bases = f"({', '.join(map(ast.unparse, node.bases))})" if node.bases else ""
    lines = [_field(name, field) for name, field in _fields(node).items()]
    if constructor := _methods(node).get("__init__"):
        lines.append(_signature("__init__", constructor))
    return "\n".join([f"class {node.name}{bases}", *(textwrap.indent(line, "    ") for line in lines)])


def parameters(node: Definition) -> set[str]:
    """Returns the names of a function's parameters, or of a class's public fields and its constructor's parameters."""
    function = node if isinstance(node, ast.FunctionDef) else _methods(node).get("__init__")
    names = {part.arg for part in ast.walk(function.args) if isinstance(part, ast.arg)} if function else set()
    return (names - {"self", "cls"}) | _fields(node).keys()


def members(node: Definition) -> list[ast.FunctionDef]:
    """Returns the public methods and properties of a class."""
    methods = _methods(node).items()
    return [method for name, method in methods if not name.startswith("_") and f"{node.name}.{name}" not in INTERNAL]


def _chapter_names(title: str, listed: str) -> list[tuple[str, str]]:
    if not title.startswith("umbel."):
        return [("umbel", name) for name in listed.split()]
    return [(title, name) for name in dict.fromkeys([*listed.split(), *sorted(_exported(title), key=str.lower)])]


def public_names() -> list[tuple[str, str]]:
    """Returns the module and the name of everything on the page."""
    return [name for title, _, listed in CHAPTERS for name in _chapter_names(title, listed)]


def _entry(module: str, name: str) -> Iterator[str]:
    node = definition(module, name)
    yield f"### `{module}.{name}`"
    if module != "umbel" and (first := _first_module(node, name)) != module:
        yield f"The same as [`{first}.{name}`](#{_anchor(first + name)})."
        return
    for part in (node, *members(node)):
        if part is not node:
            yield f"#### `{name}.{part.name}`"
        yield f"```py\n{_declaration(part)}\n```"
        yield from _docstring(part)


def _first_module(node: Definition, name: str) -> str:
    """Returns the first module on the page that has this definition. Several adapters share `load`."""
    return next(module for module, other in public_names() if other == name and definition(module, name) is node)


def _anchor(title: str) -> str:
    return re.sub(r"[`.]", "", title).lower().replace(" ", "-")


def _heading(title: str) -> str:
    return f"`{title}`" if title.startswith("umbel.") else title


def _parts() -> Iterator[str]:
    rows = (f"| {purpose} | [{_heading(title)}](#{_anchor(title)}) |" for title, purpose, _ in CHAPTERS)
    yield from (HEAD, "\n".join(["| to | see |", "|---|---|", *rows]), ABOUT_EXAMPLES)
    for title, _, listed in CHAPTERS:
        yield f"## {_heading(title)}"
        if title.startswith("umbel."):
            yield from _docstring(_tree(title))
        for module, name in _chapter_names(title, listed):
            yield from _entry(module, name)


def page() -> str:
    return "\n\n".join(_parts()) + "\n"


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        TARGET.write_text(page(), "utf-8")
    else:
        print(page(), end="")
