"""Tells whether the user's loop would have read all of its batches, had the deadline not come.

To a loader, a loop that is cut at step 9 of 100 looks the same as one that would have ended by itself at step 10. Only
the first may be scaled. So the source of the functions that read the loader is searched for another way out of the
loop. Any doubt, and missing source, count as such a way: the work is then taken as it is.
"""

import ast
import linecache
import os
import sys
from enum import IntEnum
from functools import lru_cache
from types import CodeType, FrameType

SDK = os.path.dirname(__file__)
PACKAGE = os.path.dirname(SDK) + os.sep
COUNTING = {os.path.join(SDK, name) for name in ("step_counter.py", "batches.py", "context.py")}
LIMITING = {"islice", "takewhile", "zip", "next", "cycle"}
COUNTED = {"steps", "epochs", "range", "trange"}
TRANSPARENT = {"enumerate", "iter", "tqdm", "track"}
# Context managers that let every exception through. The last two are how torch applies them as decorators.
PASSING = {
    *("no_grad", "enable_grad", "set_grad_enabled", "inference_mode", "autocast", "sdpa_kernel", "fork_rng", "device"),
    *("detect_anomaly", "no_sync", "join", "profile", "record_function", "GradientTape", "default_device", "Mesh"),
    *("tqdm", "trange", "Progress", "open", "catch_warnings", "errstate", "nullcontext", "start_run", "SummaryWriter"),
    *("ctx_factory", "autocast_instance"),
}
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)

Site = tuple[tuple[str, CodeType, int], ...]  # file, function and line of each of the user's calls, the innermost first


class Loop(IntEnum):
    """The kinds of training loop, by whether the loop can end before or after its batches do."""

    PLAIN = 0  # `for` loops that end only when their batches do
    LIMITED = 1  # it may end earlier
    OPEN = 2  # a `while` loop: it may also ask for batches for ever


def current_site() -> Site:
    """Returns the user's calls between here and the part of Umbel that called them."""
    calls = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        file = frame.f_code.co_filename
        if not file.startswith(PACKAGE):
            calls.append((file, frame.f_code, frame.f_lineno))
        elif file not in COUNTING:
            return tuple(calls)
        frame = frame.f_back
    return tuple(calls[:1])  # the client was called by hand


def loop_at(site: Site) -> Loop:
    read = frozenset(code.co_name for _, code, _ in site)
    return max((_loop(*call, read) for call in site), default=Loop.PLAIN)


@lru_cache(maxsize=1024)
def _loop(file: str, code: CodeType, line: int, read: frozenset[str]) -> Loop:
    """Returns the kind of the loop at a line of the user's code.

    Args:
        code: Only a cache key, which distinguishes the versions of an edited file.
        read: The functions whose source is searched too, such as a generator around the batches.
    """
    linecache.checkcache(file)
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except SyntaxError:
        return Loop.LIMITED
    functions = [node for node in ast.walk(tree) if isinstance(node, FUNCTIONS) and _spans(node, line)]
    if not functions:
        return Loop.LIMITED
    function = functions[-1]
    loops = [node for node in ast.walk(function) if isinstance(node, ast.For | ast.While) and _spans(node, line)]
    if any(isinstance(loop, ast.While) for loop in loops):
        return Loop.OPEN
    leaves = any(_may_end_early(loop, function, line, read) for loop in loops if isinstance(loop, ast.For))
    around = [node for node in ast.walk(function) if isinstance(node, ast.Try | ast.With) and _spans(node, line)]
    caught = any(map(_is_caught, around))
    return Loop.LIMITED if leaves or caught or _is_limited(function, line) else Loop.PLAIN


def _spans(node: ast.stmt | ast.expr, line: int) -> bool:
    return node.lineno <= line <= (node.end_lineno or node.lineno)


def _may_end_early(loop: ast.For, function: ast.AST, line: int, read: frozenset[str]) -> bool:
    """Only a loop whose steps are all in the plan may be left at the deadline. One over the script's own epochs plans
    each of them when it begins."""
    maker = _maker(loop.iter, function)
    planned = line < loop.body[0].lineno or maker in ("steps", "epochs")
    return maker not in {"", *COUNTED, *read} or any(_leaves(statement, planned) for statement in loop.body)


def _maker(node: ast.expr, function: ast.AST) -> str:
    """Returns the name of the function that makes a loop's items from its arguments; empty if there is none."""
    if isinstance(node, ast.Name):
        assigned = (part for part in ast.walk(function) if isinstance(part, ast.Assign) and _ends_before(part, node))
        values = [assignment.value for assignment in assigned if node.id in map(ast.unparse, assignment.targets)]
        return _maker(values[-1], function) if values else ""
    if not isinstance(node, ast.Call) or not node.args:
        return ""
    name = _last_name(node.func)
    return _maker(node.args[0], function) if name in TRANSPARENT else name


def _ends_before(statement: ast.stmt, node: ast.expr) -> bool:
    return (statement.end_lineno or statement.lineno) < node.lineno


def _leaves(node: ast.AST, planned: bool, nested: bool = False) -> bool:
    """Whether a statement can end its loop before the planned steps are done.

    Args:
        planned: If true, leaving the loop because of the deadline does not count.
        nested: Whether the statement is in an inner loop.
    """
    if isinstance(node, FUNCTIONS):
        return False
    if isinstance(node, ast.Return) or (isinstance(node, ast.Break) and not nested):
        return True
    if planned and isinstance(node, ast.If) and ast.unparse(node.test) == "ctx.should_stop":
        return any(_leaves(statement, planned, nested) for statement in node.orelse)
    nested |= isinstance(node, ast.For | ast.While)
    return any(_leaves(child, planned, nested) for child in ast.iter_child_nodes(node))


def _is_caught(node: ast.Try | ast.With) -> bool:
    """Whether the function may go on after an exception has ended the loop. Any context manager may suppress one."""
    if isinstance(node, ast.With):
        managers = [item.context_expr for item in node.items]
        return any(
            _last_name(manager.func if isinstance(manager, ast.Call) else manager) not in PASSING
            for manager in managers
        )
    leaves = any(_leaves(part, planned=False) for part in (*node.handlers, *node.finalbody))
    return leaves or any(not isinstance(handler.body[-1], ast.Raise) for handler in node.handlers)


def _is_limited(function: ast.AST, line: int) -> bool:
    """Whether a function such as `islice` or `zip` may have been applied to what the code in this line reads.

    That is what the line and the headers of its loops name, and whatever was assigned or added to such a name before.
    A statement that has none of these names cannot shorten the loop.
    """
    parts = [part for part in _parts(function) if part.lineno <= line]
    reading = [part for part in parts if _spans(part, line)]
    if not reading:
        return True
    names = {name for part in reading for name in _names(_read_by(part))}
    known = -1
    while known < len(names):
        known = len(names)
        names.update(name for part in parts if not names.isdisjoint(_changed(part)) for name in _names(_head(part)))
    related = [node for part in parts if not names.isdisjoint(_names(_head(part))) for node in _head(part)]
    calls = [node for node in related if isinstance(node, ast.Call)]
    return any(_last_name(call.func) in LIMITING and not ast.unparse(call).endswith(".parameters())") for call in calls)


def _parts(function: ast.AST) -> list[ast.stmt | ast.expr]:
    """Returns the statements of a function, or the expression of a lambda."""
    if isinstance(function, ast.Lambda):
        return [function.body]
    return [node for node in ast.walk(function) if isinstance(node, ast.stmt) and node is not function]


def _head(part: ast.AST) -> list[ast.AST]:
    """Returns the nodes of a statement without the blocks in it. A definition counts as a whole."""
    if isinstance(part, (*FUNCTIONS, ast.ClassDef, ast.expr)):
        return list(ast.walk(part))
    children = [child for child in ast.iter_child_nodes(part) if not isinstance(child, ast.stmt | ast.ExceptHandler)]
    return [node for child in children for node in ast.walk(child)]


def _read_by(part: ast.AST) -> list[ast.AST]:
    """Returns the nodes that make the items of a loop, or all those of another statement."""
    return list(ast.walk(part.iter)) if isinstance(part, ast.For) else _head(part)


def _names(nodes: list[ast.AST]) -> set[str]:
    defined = {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.ClassDef)}
    return defined | {node.id for node in nodes if isinstance(node, ast.Name)}


def _changed(part: ast.AST) -> set[str]:
    """Returns the names that a statement assigns or defines, or whose objects it may change."""
    if isinstance(part, ast.Expr | ast.FunctionDef | ast.ClassDef):
        return _names(_head(part))
    stored = [node for node in _head(part) if isinstance(getattr(node, "ctx", None), ast.Store)]
    return _names([inner for node in stored for inner in ast.walk(node)])


def _last_name(node: ast.expr) -> str:
    return ast.unparse(node).rpartition(".")[2]
