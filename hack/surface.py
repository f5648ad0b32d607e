#!/usr/bin/env python3
"""Compares the public surface of two checkouts: names and import paths of the package `umbel`, commands and options,
fields of the kinds, values of the charts, and metrics. What is gone has a minus, and what is new a plus. Exit status 1:
something is gone.

git worktree add ../released c16113df
.venv/bin/python hack/surface.py ../released .

Two options compare what an administrator sees instead. Something new may break a promise there too, so each difference
gives exit status 1. tests/released/intended.yaml has the reasons for those that are meant.

--rights     the rights and bindings of the rendered charts; needs Helm on the PATH
--behavior   the form of printed columns, and how clients start for the site files of the first checkout's manual
"""

import annotationlib
import importlib.util
import inspect
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import click
import yaml

# The import paths that users' programs may have, each with the names that they take from it.
PATHS = {
    "algorithms": "create",
    "algorithms.adaptive": "FedAdagrad FedAdam FedYogi",
    "algorithms.fedavg": "FedAvg",
    "algorithms.fednova": "FedNova",
    "algorithms.momentum": "FedAvgM",
    "algorithms.qfedavg": "QFedAvg",
    "algorithms.stateful": "Stateful",
    "aggregation.strategy": "Admission Aggregate Floats RoundStart Strategy StrategyError UpdateFacts",
    "cli.main": "umbel",
    "api": "Run run simulate",
    "cli.start": "main",
    "sdk.api": "Buffer Client Evaluation Unsupported Update buffer",
    "sdk.context": "Context Dataset",
    "sdk.many": "Cohort Evaluations Updates",
    "sdk.proximal": "Proximal",
    "errors": "CliError UmbelError",
    "job": "FederatedJob JobError load parse resolve",
    "manifest.built": "Job",
    "manifest.strategies": "BUILT_IN",
    "partition": "dirichlet iid",
    "tensors.layout": "Layout",
    "wire.credentials": "Credentials",
    "wire.grpc.transport": "GrpcTransport",
    "wire.http.transport": "HttpTransport",
    "wire.transport": "Connection Limits Listener Refusal Service Transport TransportError",
    # These are only looked for, since importing them would import their frameworks.
    **dict.fromkeys(("jax", "keras", "sklearn", "torch"), ""),
}
UNEVALUATED = annotationlib.Format.STRING  # an annotation may name a class that only type checkers import


def main(arguments: list[str]) -> int:
    if arguments[0] == "--list":
        checkout = Path(arguments[1])
        print("\n".join(sorted({*names(), *paths(), *commands(), *fields(checkout), *metrics(checkout)})))
        return 0
    is_for_administrators = arguments[0] in ("--rights", "--behavior")
    checkouts = [Path(checkout).resolve() for checkout in arguments[-2:]]
    if is_for_administrators:
        then, today = administrator_views(arguments[0].removeprefix("--"), checkouts)
    else:
        then, today = map(surface, checkouts)
    for line in sorted(then ^ today):
        print("-" if line in then else "+", line)
    return 1 if then - today or (is_for_administrators and today - then) else 0


def administrator_views(subject: str, checkouts: list[Path]) -> Iterator[set[str]]:
    """Each checkout gets the same scratch folder, because digests and labels depend on its path."""
    program = Path(__file__).with_name("administrator_view.py")
    with tempfile.TemporaryDirectory() as folder:
        scratch = Path(folder, "scratch")
        for checkout in checkouts:
            scratch.mkdir()
            yield list_with(checkout, program, subject, checkout, checkouts[0] / "docs", scratch)
            shutil.rmtree(scratch)


def surface(checkout: Path) -> set[str]:
    return list_with(checkout, __file__, "--list", checkout)


def list_with(checkout: Path, *program: str | Path) -> set[str]:
    """Returns the lines of a program that imports the packages of that checkout, in a process of its own."""
    path = os.pathsep.join(str(checkout / part) for part in ("runtime", "operator", "tests"))
    command = [sys.executable, *program]
    listed = subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, stdout=subprocess.PIPE, check=True)
    return set(listed.stdout.decode().splitlines())


def names() -> Iterator[str]:
    import umbel

    for name in dir(umbel):
        yield f"umbel.{name}"
        if importlib.util.find_spec(f"umbel.{name}") is None:  # skips submodules, which would import their framework
            yield from members(f"umbel.{name}", getattr(umbel, name))


def paths() -> Iterator[str]:
    for path, wanted in PATHS.items():
        module = f"umbel.{path}"
        if importlib.util.find_spec(module) is not None:
            yield f"import {module}"
            for name in wanted.split():
                if hasattr(importlib.import_module(module), name):
                    yield f"from {module} import {name}"


def members(path: str, value: Any) -> Iterator[str]:
    """Yields the parameters of a callable, and the public attributes of a class."""
    if inspect.isclass(value) and issubclass(value, Exception):
        return
    if callable(value):
        parameters = inspect.signature(value, annotation_format=UNEVALUATED).parameters
        yield from (f"{path}({name})" for name in parameters if name != "self" and not name.startswith("_"))
    if inspect.isclass(value):
        for name in {*dir(value), *annotationlib.get_annotations(value, format=UNEVALUATED)} - set(dir(object)):
            if not name.startswith("_"):
                yield f"{path}.{name}"
                yield from members(f"{path}.{name}", getattr(value, name, None))


def commands() -> Iterator[str]:
    from umbel.cli.main import umbel

    return options("umbel", umbel)


def options(path: str, command: click.Command) -> Iterator[str]:
    from umbel.errors import CliError

    yield path
    for parameter in command.params:
        yield from (f"{path} {option}" for option in (*parameter.opts, *parameter.secondary_opts))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            try:
                found = command.get_command(context, name)
            except CliError:  # the list comes with the installed package, which may be newer than this one
                continue
            assert found is not None, f"{path} lists {name}"
            yield from options(f"{path} {name}", found)


def fields(checkout: Path) -> Iterator[str]:
    for path in (checkout / "crds").glob("*.yaml"):
        for kind in yaml.load_all(path.read_text("utf-8"), yaml.CSafeLoader):
            for version in kind["spec"]["versions"]:
                place = f"{kind['spec']['names']['kind']} {version['name']} "
                yield from properties(place, version["schema"]["openAPIV3Schema"])
    for path in (checkout / "helm").glob("*/values.schema.json"):
        yield from properties(f"chart {path.parent.name} ", json.loads(path.read_text("utf-8")))


def properties(place: str, schema: Mapping[str, Any]) -> Iterator[str]:
    for name, field in schema.get("properties", {}).items():
        yield f"{place}{name}"
        yield from properties(f"{place}{name}.", field)
    for step in ("items", "additionalProperties"):
        if isinstance(schema.get(step), Mapping):
            yield from properties(f"{place}*.", schema[step])


def metrics(checkout: Path) -> Iterator[str]:
    for part in ("runtime", "operator"):
        for path in (checkout / part).rglob("*.py"):
            yield from (f"metric {name}" for name in re.findall(r'"(fl_[a-z_]+)"', path.read_text("utf-8")))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
