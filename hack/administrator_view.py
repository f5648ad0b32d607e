"""Lists what an administrator sees of one checkout, one fact a line, for `surface.py` to compare.

This runs with the checkout's `runtime`, `operator` and `tests` on the path. So the hub and the silo in memory are those
of the checkout's own tests, which know its layout. No container runs, and no job is submitted: the engines are
stand-ins that note their arguments.
"""

import asyncio
import contextlib
import importlib
import io
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import yaml
from click.testing import CliRunner

IMAGE = "images.example.org/umbel/ct@sha256:" + "0" * 64
AGENT_USER = 1000
# What each engine answers to `info`.
ENGINES: dict[str, object] = {
    "podman": {
        "host": {
            "security": {"rootless": True},
            "cgroupVersion": "v2",
            "cgroupControllers": ["cpu", "memory"],
            "ociRuntime": {"name": "crun"},
        }
    },
    "docker": {"SecurityOptions": [], "CpuCfsQuota": True, "MemoryLimit": True},
    "apptainer": {},
}
ENGINE_SCRIPT = """#!/bin/sh
case $1 in
info) echo '{info}' ;;
run | exec) printf '%s\\0' "$@" >"$0.line" ;;
esac
"""
FREE_COLUMNS = ("Age", "Message")  # kubectl formats the one, and the other is prose at the end of a line
ENCODINGS = ("ANSI_X3.4-1968", "ascii", "latin1", "utf-8", "windows-1252")
SILO_VALUES = ("--set=site.silo=hospital-a", "--set=hub.existingSecret=hub")
# Each chart with its defaults, and with the values that add roles or pods.
RENDERINGS = {
    "umbel-hub": ((), ("--set=entrance.url=https://hub.example.org", "--set=rbac.aggregate=true")),
    "umbel-silo": (
        SILO_VALUES,
        ("--set=site.silo=hospital-a", "--set=join.existingSecret=invitation", "--set=outlet.enabled=true"),
    ),
}


def imported(module: str, name: str) -> Any:
    """Returns a name of the checkout. ``module`` may only use the name, if its home differs between releases."""
    return getattr(importlib.import_module(module), name)


def list_rights(checkout: Path) -> Iterator[str]:
    """Yields each right, each binding and each pod's confinement in the rendered charts. Needs Helm."""
    for chart, renderings in RENDERINGS.items():
        by_default, with_options = (set(_list_chart(checkout / "helm" / chart, values)) for values in renderings)
        yield from (f"{chart}: {fact}" for fact in by_default)
        yield from (f"{chart} with options: {fact}" for fact in with_options - by_default)


def _list_chart(chart: Path, values: Iterable[str]) -> Iterator[str]:
    command = ["helm", "template", "umbel", str(chart), "--namespace=umbel-system", *values]
    rendered = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
    for obj in filter(None, yaml.load_all(rendered, yaml.CSafeLoader)):
        title = f"{obj['kind']} {_qualify_name(obj['metadata'])}"
        if obj["kind"].endswith("Role"):
            yield from (f"{title} may {right}" for rule in obj.get("rules") or () for right in _expand_rule(rule))
            labels = obj["metadata"].get("labels", {})
            yield from (f"{title} has {label}" for label in labels if "aggregate-to" in label)
        elif obj["kind"].endswith("RoleBinding"):
            role = obj["roleRef"]["name"]
            yield from (f"{title} gives {role} to {it['kind']} {_qualify_name(it)}" for it in obj["subjects"])
        elif obj["kind"] in ("Deployment", "Job"):
            yield from _list_confinement(title, obj["spec"]["template"]["spec"])


def _qualify_name(named: Mapping[str, str]) -> str:
    """Puts the namespace before the name, unless it is the release's own."""
    return f"{named.get('namespace', 'umbel-system')}/{named['name']}".removeprefix("umbel-system/")


def _list_confinement(title: str, pod: Mapping[str, Any]) -> Iterator[str]:
    """Yields what a cluster's admission policy may ask about a pod."""
    for part in (pod, *pod.get("initContainers", ()), *pod["containers"]):
        access = {name: value for name, value in part.items() if name.startswith(("host", "automount"))}
        for name, value in {**part.get("securityContext", {}), **access}.items():
            yield f"{title}: {name} is {json.dumps(value, sort_keys=True)}"
        yield from (f"{title}: has a {name}" for name in part if name.endswith("Probe"))


def _expand_rule(rule: Mapping[str, list[str]]) -> Iterator[str]:
    resources = [f"{name}.{group}".rstrip(".") for group in rule.get("apiGroups", ()) for name in rule["resources"]]
    for resource in (*resources, *rule.get("nonResourceURLs", ())):
        for name in rule.get("resourceNames", [""]):
            yield from (f"{verb} {resource} {name}".rstrip() for verb in rule["verbs"])


def list_columns(checkout: Path) -> Iterator[str]:
    """Yields the columns of `kubectl get`, and the form of a job's cells before, while and after it trains."""
    columns = {}
    for path in (checkout / "crds").glob("*.yaml"):
        for kind in yaml.load_all(path.read_text("utf-8"), yaml.CSafeLoader):
            columns[kind["spec"]["names"]["kind"]] = kind["spec"]["versions"][0]["additionalPrinterColumns"]
    for kind, of_kind in columns.items():
        for place, column in enumerate(of_kind, 1):
            is_wide = " with -o wide" if column.get("priority") else ""
            yield f"{kind}: column {place}{is_wide} is {column['name']}, from {column['jsonPath']}"

    for app, source in (("client", "ct.client:app"), ("script", "train.py")):
        hub = imported("unit.operator.hub.world", "World")(app={"image": IMAGE, app: source}, rounds={"total": 10})
        hub.settle()
        for phase, rounds in (("Starting", 0), ("Training", 2), ("Complete", 10)):
            if rounds:
                hub.serve(phase, rounds, secondsToDeadline=60, secondsToEnd=600)
                hub.settle()
            title = f"job of a {app}, {phase}"
            yield from (f"{title}: has status.round.{field}" for field in hub.status["round"])
            for column in columns["FederatedJob"]:
                if column["name"] not in FREE_COLUMNS:
                    form = re.sub(r"\d+", "N", _read_cell(hub.obj, column["jsonPath"]))
                    yield f"{title}: {column['name']} reads {form!r}"


def _read_cell(value: Any, json_path: str) -> str:
    for field, wanted_type in re.findall(r'\.(\w+)(?:\[\?\(@\.type=="(\w+)"\)\])?', json_path):
        value = value.get(field, {})
        if wanted_type:
            value = next((item for item in value if item["type"] == wanted_type), {})
    return "" if value == {} else str(value)


def list_pods(scratch: Path) -> Iterator[str]:
    """Yields the command line and the confinement of a client's pod, and the confinement of a server's."""
    silo = imported("unit.operator.agent.silo", "World")(scratch / "authority", dataset="chest-ct")
    silo.settle()
    silo.sign()
    silo.settle()
    (pod,) = (obj["spec"]["template"]["spec"] for obj in silo.objects.values() if obj["kind"] == "Deployment")
    (container,) = pod["containers"]
    yield from _list_words("pod", [*container.get("command", ()), *container.get("args", ())])
    yield from _list_confinement("pod", pod)

    hub = imported("unit.operator.hub.world", "World")()
    hub.settle()
    (server,) = (obj["spec"]["template"]["spec"] for obj in hub.objects.values() if obj["kind"] == "StatefulSet")
    yield from _list_confinement("server's pod", server)


def read_site_files(manual: Path, scratch: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the manual's site files for machines and Slurm, with a title. One for containers comes with each engine.
    Their folders are moved into ``scratch``."""
    for page in sorted(manual.rglob("*.md")):
        for block in re.findall(r"```yaml\n(silo:.*?)```", page.read_text("utf-8"), re.DOTALL):
            site = yaml.safe_load(re.sub(r"/(srv|shared)/", rf"{scratch}/\1/", block))
            if "container" in site.get("process", {}):
                for engine in ENGINES:
                    site["process"]["container"]["program"] = engine
                    yield f"{page.stem}, {engine}", site
            elif backend := next((name for name in ("process", "slurm") if name in site), None):
                yield f"{page.stem}, {backend}", site


def list_starts(manual: Path, scratch: Path) -> Iterator[str]:
    """Yields how the agent starts a client for each of the manual's site files, and who may uninstall it."""
    programs = scratch / "bin"
    programs.mkdir()
    for engine, info in ENGINES.items():
        (programs / engine).write_text(ENGINE_SCRIPT.format(info=json.dumps(info)))
        (programs / engine).chmod(0o755)
    for title, site in read_site_files(manual, scratch):
        folder = scratch / re.sub(r"\W+", "-", title)
        (folder / "state/clients").mkdir(parents=True)
        (folder / "site.yaml").write_text(yaml.safe_dump(site))
        for dataset in site["datasets"].values():
            Path(dataset["path"]).mkdir(parents=True, exist_ok=True)
        # No real engine, scheduler or service manager is within reach.
        with mock.patch.dict(os.environ, {"PATH": str(programs), "HOME": str(scratch)}, clear=True):
            facts = list(_list_start(title, folder))
            if "process" in site:
                facts.append(f"{title}: {_try_uninstall(folder)}")
        yield from (fact.replace(str(folder), "").replace(str(scratch), "") for fact in facts)


async def plan_start(folder: Path) -> tuple[Any, Any]:
    """Returns the backend for `site.yaml` and `state` in ``folder``, and its plan for a client that is to run."""
    backends = "umbel_operator.agent.backends"
    site = imported("umbel_operator.agent.settings.site", "load")(folder / "site.yaml")
    directory = imported(f"{backends}.selection", "StateDirectory")(folder / "state")
    scheduler = mock.Mock(queue=mock.AsyncMock(return_value=[]))  # a Slurm without jobs
    with mock.patch(f"{backends}.selection.SlurmCommands", return_value=scheduler):
        backend = imported(f"{backends}.selection", "local_backend")(site, directory)
    client = imported("unit.operator.agent.silo", "client")(
        app={"image": IMAGE, "client": "ct.client:app"},
        dataset=next(iter(site.datasets)),
        resources={"limits": {"cpu": "1", "memory": "2Gi"}},
    )
    new_draft = imported(f"{backends}.process.process_client", "Draft")
    managed = await backend.observe(client.name, client, site)
    if managed.key is None:
        managed.make_key(draft := new_draft())
        await backend.execute(draft)
        managed = await backend.observe(client.name, client, site)
    managed.run(True, draft := new_draft())
    return backend, draft


def _list_start(title: str, folder: Path) -> Iterator[str]:
    _, plan = asyncio.run(plan_start(folder))
    start = plan.actions[-1]
    yield f"{title}: a running client is adopted if its digest is {start.start.digest}"
    if hasattr(start, "script"):
        options = start.options.arguments()
        words = [*options, *shlex.split(start.script, comments=True)]
    elif hasattr(start, "container"):
        variables = [f"{name}={value}" for name, value in start.container.environment.items()]
        words = [*_run_container(start.folder, start.container), *start.container.command, *variables]
    else:
        words = [*start.command, *(f"{name}={value}" for name, value in start.environment.items())]
    yield from _list_words(title, (word.replace(start.start.token, "TOKEN") for word in words))


def _run_container(folder: Path, spec: Any) -> list[str]:
    """Returns the arguments that the real runner gives the engine, if the agent is an ordinary user."""
    runner = importlib.import_module("umbel_operator.agent.backends.container.runner")
    (folder / imported("umbel_operator.agent.backends.container.spec", "SPEC")).write_text(spec.text())
    ids = {"geteuid": lambda: AGENT_USER, "getegid": lambda: AGENT_USER, "getgroups": list, "chown": mock.Mock()}
    # The stand-in ends without having started a container, of which the runner complains.
    with (
        mock.patch.multiple(os, **ids),
        contextlib.suppress(runner.engine.EngineError),
        contextlib.redirect_stderr(io.StringIO()),
    ):
        runner.Runner(folder, None).run()
    return Path(f"{shutil.which(spec.program)}.line").read_text().split("\0")[:-1]


def _list_words(title: str, words: Iterable[str]) -> Iterator[str]:
    for word in words:
        # The text of the container's first program, and what that is told, are Umbel's own affair.
        if "\n" not in word and not word.startswith(("exec(", "{", "[")):
            yield f"{title}: {word}"


def _try_uninstall(folder: Path) -> str:
    """Says whether someone who does not own the state directory, as under sudo, may uninstall the agent."""
    command = imported("umbel_operator.commands", "agent")
    with mock.patch("os.geteuid", return_value=folder.stat().st_uid + 1):
        done = CliRunner().invoke(command, ["uninstall", f"--site={folder}/site.yaml", f"--state-dir={folder}/state"])
    return f"another user {'may not' if done.exit_code else 'may'} uninstall"


def list_encodings(scratch: Path) -> Iterator[str]:
    """Yields the names of encodings that a site may give for a file of Stata."""
    import pandas as pd
    import pyreadstat

    file = scratch / "table.dta"
    pyreadstat.write_dta(pd.DataFrame({"age": [50.0]}), str(file))
    for encoding in ENCODINGS:
        with contextlib.suppress(imported("umbel.errors", "UmbelError")):
            imported("umbel.tables.readstat", "_read")(file, "dta", encoding=encoding)
            yield f"table of Stata: takes the encoding {encoding}"


def main(subject: str, checkout: Path, manual: Path, scratch: Path) -> None:
    if subject == "rights":
        facts = {*list_rights(checkout)}
    else:
        facts = {*list_columns(checkout), *list_pods(scratch), *list_starts(manual, scratch), *list_encodings(scratch)}
    print("\n".join(sorted(facts)))


if __name__ == "__main__":
    main(sys.argv[1], *map(Path, sys.argv[2:]))
