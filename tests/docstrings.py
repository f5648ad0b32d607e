"""The docstrings of the names in docs/reference/python.md, read from the sources so that no framework is imported.

A docstring has a description, and then the sections `Args:`, `Attributes:`, `Raises:` and `Example:`.
"""

import ast
import functools
import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# Umbel's own modules call these members; a user's code does not.
INTERNAL = {"Algorithm.close", "Algorithm.step", "Algorithm.state", "Algorithm.restore"}
SECTION = re.compile(r"^(Args|Attributes|Raises|Example):\n", re.MULTILINE)

Definition = ast.FunctionDef | ast.ClassDef


def public_names() -> list[tuple[str, str]]:
    """Returns the module and the name of everything on the page."""
    names = []
    for name in re.findall(r"^::: umbel\.(\w+)$", (ROOT / "docs/reference/python.md").read_text("utf-8"), re.MULTILINE):
        module = f"umbel.{name}"
        is_module = name.islower() and _file(module)  # on macOS, umbel.Job would find job.py
        names += [(module, inner) for inner in _exported(module)] if is_module else [("umbel", name)]
    return names


def definition(module: str, name: str) -> Definition:
    """Returns the last definition of the name. For an overloaded function that is its implementation."""
    found = [node for node in _tree(module).body if isinstance(node, Definition) and node.name == name]
    return found[-1] if found else definition(_imports(module)[name], name)


def sections(node: Definition | ast.Module) -> dict[str, str]:
    """Returns the sections of a docstring by their titles. The description has the title ""."""
    description, *rest = SECTION.split(ast.get_docstring(node) or "")
    titled = {title: textwrap.dedent(text).strip() for title, text in zip(rest[::2], rest[1::2], strict=True)}
    return {"": description.strip(), **titled}


def items(section: str) -> list[tuple[str, str]]:
    """Returns the name and the text of each `name: text` in a section."""
    return re.findall(r"^(\w+): (.*(?:\n .*)*)", section, re.MULTILINE)


def parameters(node: Definition) -> set[str]:
    """Returns the names of a function's parameters, or of a class's public fields and its constructor's parameters."""
    function = node if isinstance(node, ast.FunctionDef) else _methods(node).get("__init__")
    names = {part.arg for part in ast.walk(function.args) if isinstance(part, ast.arg)} if function else set()
    return (names - {"self", "cls"}) | _fields(node).keys()


def members(node: Definition) -> list[ast.FunctionDef]:
    """Returns the public methods and properties of a class."""
    methods = _methods(node).items()
    return [method for name, method in methods if not name.startswith("_") and f"{node.name}.{name}" not in INTERNAL]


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


def _exported(module: str) -> list[str]:
    (names,) = [
        n.value for n in _tree(module).body if isinstance(n, ast.Assign) and ast.unparse(n.targets) == "__all__"
    ]
    return ast.literal_eval(names)


def _methods(node: Definition) -> dict[str, ast.FunctionDef]:
    body = node.body if isinstance(node, ast.ClassDef) else []
    return {method.name: method for method in body if isinstance(method, ast.FunctionDef)}


def _fields(node: Definition) -> dict[str, ast.AnnAssign]:
    body = node.body if isinstance(node, ast.ClassDef) else []
    fields = {ast.unparse(field.target): field for field in body if isinstance(field, ast.AnnAssign)}
    return {name: field for name, field in fields.items() if not name.startswith("_")}
