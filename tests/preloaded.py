"""Starts the Python programs of the tests as forks of a process that has done their imports.

The tests start thousands of programs, and most of these spend longer on imports than on their work. So inside
`forking`, `subprocess.Popen` asks a template for `umbel …`, `python -m …` and `python FILE …`. The template forks
twice, and the asking process inherits the orphan. That is then its child like any other, with the arguments, streams,
environment and folder that were asked for. A fork of `umbel run`, `server` or `client` has a template too, for the
programs that it starts. So has a process that starts a user's script, if the template has imported `SCRIPTS`.

A program starts as a new Python if its environment or its import path would change what the imports do.
`tests/savings.py` decides which tests fork at all.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import fcntl
import importlib
import inspect
import json
import os
import re
import runpy
import signal
import socket
import subprocess
import sys
import threading
import warnings
from collections.abc import Iterator, Mapping, Sequence
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Any

from umbel.common import lifeline
from umbel.common.imports import without_collection, without_rest_of
from umbel.runner import variables
from umbel.runner.forking import renewal, servers
from umbel.wire import orphans
from umbel.wire.child import FIXED_HASHES
from umbel_operator.commands import KUBERNETES

UMBEL = (
    *(*servers.SERVER, *servers.CLIENT, *servers.USER_CODE, *servers.TRANSPORTS.values()),
    *("umbel.cli.run", "umbel.cli.simulate", "umbel.client.initial", "umbel.runner.forking.keeper"),
)
OPERATOR = tuple(f"umbel_operator.{name}" for name in ("cli.hub", "cli.at_silo.agent", "hub.main", "hub.entrance.main"))
TABLES = ("pandas", "sklearn.datasets", "sklearn.linear_model", "sklearn.metrics", "sklearn.pipeline")
TORCH = ("torch", "torch._dynamo")
SCRIPTS = "umbel.client.scripts.process"

TITLE = "umbel.runner.forking"  # in the command line of a template, so that tests take it for a fork server
STARTING_OTHERS, STARTING_COMMANDS = ("umbel", "launcher.py"), {"run", "server", "client"}
STARTING_SCRIPTS = ("umbel.client.usercode", "umbel.client.initial")
PIPE_ENDS = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")  # as Popen names them
PR_GET_CHILD_SUBREAPER, CLONE_NEWUSER, CAPABILITY_VERSION = 37, 0x10000000, 0x20080522
READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ", "SSL_", "TORCH_", "OMP_", "OPENBLAS_", "MKL_")
# A template has these settings, and serves the programs that have the same or none.
SETTINGS = {**dict.fromkeys(variables.ONE_THREAD, "1"), "PYTHONUNBUFFERED": "1", **FIXED_HASHES}
FREE = ("PYTHONPATH", "PYTHONBREAKPOINT")  # a fork heeds these itself
OUTSIDE, PATH = dict(os.environ), list(sys.path)
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)  # sent to whole groups, but not meant for a template

_execute_child = subprocess.Popen._execute_child  # type: ignore[attr-defined]
_templates: dict[Sequence[str], tuple[socket.socket, subprocess.Popen[bytes]]] = {}
MODULES: list[str] = []  # in a template, those that it was told to import
_asking = threading.Lock()


# ---- the asking side


@contextlib.contextmanager
def forking(modules: Sequence[str]) -> Iterator[None]:
    """In this block, programs are forked from a template with these modules. It starts when it is first needed."""
    _route(lambda: _template(modules))
    try:
        yield
    finally:
        subprocess.Popen._execute_child = _execute_child  # type: ignore[attr-defined]


def end_templates() -> None:
    while _templates:
        requests, process = _templates.popitem()[1]
        requests.close()
        process.kill()
        process.wait()


def _template(modules: Sequence[str]) -> socket.socket:
    if modules not in _templates:
        ours, theirs = socket.socketpair()
        with theirs:
            command = [sys.executable, "-P", __file__, ",".join(modules), TITLE, " " * 8192]  # room for a fork's title
            environment = {name: value for name, value in OUTSIDE.items() if name not in FREE} | SETTINGS
            silent: Any = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            _templates[modules] = ours, subprocess.Popen(command, stdin=theirs, env=environment, cwd="/", **silent)
    return _templates[modules][0]


def _route(template: Any) -> None:
    """Has Popen ask the template that this function returns, but not in a fork of this process."""
    owner, signature = os.getpid(), inspect.signature(_execute_child)

    def execute_child(popen: Any, *arguments: Any) -> None:
        given = signature.bind(popen, *arguments).arguments
        request = _request(given) if os.getpid() == owner else None
        if request is None or not (pid := _fork(template, request, given)):
            return _execute_child(popen, *arguments)  # type: ignore[no-any-return]
        popen.pid, popen._child_created = pid, True
        popen._close_pipe_fds(*(given[end] for end in PIPE_ENDS))

    subprocess.Popen._execute_child = execute_child  # type: ignore[attr-defined]


def _request(given: Mapping[str, Any]) -> dict[str, Any] | None:
    """Returns what a fork needs to know of Popen's arguments, or None if a fork cannot serve."""
    unusual = any(given[name] is not None for name in ("executable", "preexec_fn", "uid", "gid", "gids"))
    if unusual or given["shell"] or given["umask"] >= 0 or not isinstance(given["args"], list | tuple):
        return None
    words = [os.fsdecode(word) for word in given["args"]]
    network = words[1].removeprefix("--net=") if _is_wrapped(words, r"nsenter --net=\S+", 2) else None
    words = words[3:] if network else words
    mortal = _is_wrapped(words, "setpriv --pdeathsig KILL", 3)
    words = words[4:] if mortal else words
    is_mapped = _is_wrapped(words, r"unshare --user --map-user=(\d+) --map-group=\1", 4)
    user = words[2].removeprefix("--map-user=") if is_mapped else None
    program, *words = words[5:] if user else words
    flags = [words.pop(0)] if words[:1] == ["-P"] else []  # which keeps the program's folder off the import path
    if Path(program) == Path(sys.executable).with_name("umbel"):
        words.insert(0, program)
    elif program != sys.executable or not words or (words[0].startswith("-") and words[0] != "-m"):
        return None
    if words[0] == __file__ or words[:2] == ["-m", "umbel_cluster"]:  # a template itself, or a cluster's supervisor
        return None
    inherited = os.environ if given["env"] is None else given["env"]
    environment = {name: os.fsdecode(value) for name, value in inherited.items()}
    for name, value in environment.items():
        usual = (OUTSIDE.get(name), SETTINGS.get(name), os.devnull)  # the last one only saves reading a file
        if name.startswith(READ_AT_START) and name not in FREE and value not in usual:
            return None
    return {
        "flags": flags,
        "words": words,
        "environment": environment,
        "directory": os.path.abspath(given["cwd"] or "."),
        "numbers": [0, 1, 2, *given["pass_fds"]],
        "group": os.getpgrp() if given["process_group"] < 0 else given["process_group"],
        "session": given["start_new_session"],
        "network": network,
        "mortal": mortal,
        "user": user,
    }


def _is_wrapped(words: Sequence[str], wrapper: str, length: int) -> bool:
    return bool(re.fullmatch(rf"\S*/{wrapper} --", " ".join(words[: length + 1])))


def _fork(template: Any, request: Mapping[str, Any], given: Mapping[str, Any]) -> int:
    """Returns the new child, or 0 if the template has ended or the fork has declined."""
    streams = [own if given[end] < 0 else given[end] for own, end in enumerate(("p2cread", "c2pwrite", "errwrite"))]
    ours, theirs = socket.socketpair()
    with ours, theirs, ours.makefile("rwb") as connection, contextlib.suppress(OSError):
        with _asking, _inheriting_orphans():
            socket.send_fds(template(), [b"."], [theirs.fileno(), *streams, *given["pass_fds"]])
            theirs.close()
            if not connection.readline():  # which comes when the fork is this process's child
                return 0
        ours.sendall(json.dumps(request).encode() + b"\n")
        pid, serves = json.loads(connection.readline())
        if serves:
            return int(pid)
        os.waitpid(pid, 0)
    return 0


@contextlib.contextmanager
def _inheriting_orphans() -> Iterator[None]:
    before = ctypes.c_int()
    ctypes.CDLL(None).prctl(PR_GET_CHILD_SUBREAPER, ctypes.byref(before), 0, 0, 0)
    orphans.inherit_orphans(True)
    try:
        yield
    finally:
        orphans.inherit_orphans(bool(before.value))


# ---- the template and its forks


def _serve(requests: socket.socket) -> list[int]:
    """Returns only in a fork, with the descriptors of its request."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    while descriptors := socket.recv_fds(requests, 1, 32)[1]:
        if not (between := os.fork()):
            if os.fork():
                os._exit(0)
            requests.close()
            for number in SIGNALS:
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
            return descriptors
        os.waitpid(between, 0)
        os.write(descriptors[0], b"\n")
        for descriptor in descriptors:
            os.close(descriptor)
    os._exit(0)


def _hides_a_module(folder: str) -> bool:
    """Whether a new Python would find a module here in place of one that is imported, such as an earlier `umbel`."""
    names = {name.partition(".")[0] for name in os.listdir(folder)} if os.path.isdir(folder) else set()
    specs = (PathFinder.find_spec(name, [folder]) for name in names & {"sitecustomize", *sys.modules} - {"__main__"})
    # A plain folder counts only as a part of a namespace package, such as `google`.
    return any(spec and (spec.loader or getattr(sys.modules[spec.name], "__file__", "") is None) for spec in specs)


def _end_with_the_parent() -> None:
    ctypes.CDLL(None).prctl(lifeline.PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def _become_an_ordinary_user(number: str) -> None:
    """Does what `unshare --user` does, and drops the capabilities that the start of a program would drop."""
    libc, user, group = ctypes.CDLL(None), os.geteuid(), os.getegid()
    assert libc.unshare(CLONE_NEWUSER) == 0
    for name, text in (("uid_map", f"{number} {user} 1"), ("setgroups", "deny"), ("gid_map", f"{number} {group} 1")):
        Path("/proc/self", name).write_text(text)
    assert libc.capset((ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0), (ctypes.c_uint32 * 6)()) == 0


def _starts_scripts(module: str) -> bool:
    return module in STARTING_SCRIPTS and SCRIPTS in MODULES


def _own_template(set_by_imports: Mapping[str, str], numbers: Sequence[int] = (2,)) -> list[str] | None:
    """Makes a template for this process, which is to get descriptors with these numbers. Returns None, and in the
    template's forks what `_become_a_program` returns."""
    ours, theirs = socket.socketpair()
    if not os.fork():
        ours.close()
        os.closerange(3, theirs.fileno())
        os.closerange(theirs.fileno() + 1, 1024)
        _end_with_the_parent()
        return _become_a_program(theirs, set_by_imports)
    with ours, theirs:
        template = socket.socket(fileno=fcntl.fcntl(ours, fcntl.F_DUPFD_CLOEXEC, max(numbers) + 1))
    _route(lambda: template)
    return None


def _become_a_program(requests: socket.socket, set_by_imports: Mapping[str, str]) -> list[str]:
    """Returns only in a fork that is ready to run, with the words after `python`."""
    first, *passed = _serve(requests)
    with socket.socket(fileno=first) as connection:
        with connection.makefile("rb") as stream:
            request = json.loads(stream.readline())
        words, numbers = request["words"], request["numbers"]
        place = (request["environment"], request["directory"], numbers, request["group"])
        renewal.renew(renewal.ForkRequest(TITLE, [], *place), set_by_imports)
        if request["session"]:
            os.setsid()
        if request["mortal"]:
            _end_with_the_parent()
        if request["network"]:
            with open(request["network"]) as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        if request["user"]:
            _become_an_ordinary_user(request["user"])
        own = os.getcwd() if words[0] == "-m" else os.path.dirname(os.path.realpath(words[0]))
        path = [] if request["flags"] else [own]
        path += [os.path.abspath(folder) for folder in os.environ.get("PYTHONPATH", "").split(":") if folder]
        serves = not any(map(_hides_a_module, path))
        name = Path(words[words[0] == "-m"]).name
        starts_others = name in STARTING_OTHERS and STARTING_COMMANDS & {*words[:3]}
        if serves and (starts_others or _starts_scripts(name)) and (other := _own_template(set_by_imports, numbers)):
            connection.detach()  # the template has closed it
            return other
        sys.orig_argv = [sys.executable, *request["flags"], *words]
        renewal._show_command_line(sys.orig_argv)
        connection.sendall(json.dumps([os.getpid(), serves]).encode() + b"\n")
    if not serves:
        os._exit(0)
    sys.path[:] = [*path, *PATH]
    renewal.place(passed, numbers)
    renewal.reopen_streams()
    return list(words)


def main() -> None:
    codes: list[int] = []

    @atexit.register  # the first, so it runs last
    def skip_the_teardown_of_all_modules() -> None:
        if codes:
            with contextlib.suppress(OSError, ValueError, AttributeError):
                sys.stdout.flush()
            os._exit(codes[0])

    requests = socket.socket(fileno=os.dup(0))
    os.dup2(1, 0)
    without_rest_of(*KUBERNETES)
    with without_collection():
        for name in sys.argv[1].split(","):
            MODULES.append(importlib.import_module(name).__name__)
    set_by_imports, run_module = dict(os.environ.items() - OUTSIDE.items()), runpy.run_module

    def run(words: list[str]) -> None:
        sys.argv = words[words[0] == "-m" :]
        if words[0] == "-m":
            run_module(words[1], run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(words[0], run_name="__main__")

    def run_in_a_fork_server(module: str, **_: Any) -> None:
        other = _own_template(set_by_imports) if _starts_scripts(module) else None
        runpy.run_module = run_module
        run(other or ["-m", module, *sys.argv[1:]])

    words = _become_a_program(requests, set_by_imports)
    if words[:2] == ["-m", TITLE]:
        runpy.run_module = run_in_a_fork_server
    warnings.filterwarnings("ignore", "'.*' found in sys.modules", RuntimeWarning)  # the module that is to run
    try:
        run(words)
        codes.append(0)
    except SystemExit as end:
        if isinstance(end.code, int | None):
            codes.append(end.code or 0)
        raise


if __name__ == "__main__":
    main()
