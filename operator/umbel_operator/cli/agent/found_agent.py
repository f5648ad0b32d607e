"""Finds the silo's agent, so that its administrator's commands need no options.

An agent outside a cluster notes the path of its site file in its state directory. In a cluster, the chart keeps the
site file in a ConfigMap. Of several agents, kubectl's current namespace chooses one. Otherwise the commands ask which
one is meant.
"""

import os
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

from umbel.common.files import write_private
from umbel.errors import CliError
from umbel.manifest import document
from umbel.manifest.errors import JobError
from umbel_operator import kube
from umbel_operator.agent.backends.selection import SITE_NOTE
from umbel_operator.agent.settings.site import SiteFile, load, parse
from umbel_operator.agent.storage.chart_labels import OF_CHARTS
from umbel_operator.agent.storage.directory import default_directory

KEY = "site.yaml"
JOIN_NOTE = "joined-site-file"  # like SITE_NOTE, whose presence means that an agent has run


@dataclass(frozen=True, slots=True)
class FoundAgent:
    """An agent's site file, and either its state directory and that file's path, or its namespace."""

    site: SiteFile
    state_dir: Path | None = None
    namespace: str = ""
    site_file: Path | None = None


def on_this_machine(state_dir: Path | None, note: str = SITE_NOTE) -> FoundAgent | None:
    """Returns the agent that last ran in ``state_dir``, or else in a default one. Raises CliError or SiteError.

    Args:
        note: JOIN_NOTE finds the agent that has joined there instead.
    """
    folders = [state_dir] if state_dir else default_directory("").expanduser().glob("*")
    found = sorted(folder.expanduser() for folder in folders if os.path.exists(folder.expanduser() / note))
    if len(found) > 1:
        event = "run" if note == SITE_NOTE else "joined"
        raise CliError(f"several agents have {event} here: {', '.join(map(str, found))}; choose one with --state-dir")
    if not found:
        return None
    path = noted_site_file(found[0], note)
    if path is None or not os.path.isfile(path):
        raise CliError(f"{path}: the site file of the agent in {found[0]} no longer exists; specify --site")
    return FoundAgent(load(path), state_dir=found[0], site_file=path)


def note_joined_site_file(state_dir: Path, site_file: Path) -> None:
    with suppress(OSError):  # without the note, `umbel agent run` asks for --site
        write_private(state_dir / JOIN_NOTE, bytes(site_file))


def noted_site_file(state_dir: Path, note: str = SITE_NOTE) -> Path | None:
    """Returns the path of the site file with which an agent last ran there, if one has. Raises CliError."""
    try:
        return Path(os.fsdecode((state_dir / note).read_bytes()))
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise CliError(f"{state_dir / note}: cannot be read ({error.strerror}); specify --site") from None


async def in_cluster(api: kube.Kube, namespace: str) -> FoundAgent:
    """Returns the agent that a chart has installed in ``namespace``. Without one, it is the agent in the kubeconfig's
    namespace, or else the cluster's only one. Raises CliError or ApiError."""
    try:
        listed = await api.list(kube.CONFIG_MAP, namespace or None, selector=OF_CHARTS)
    except kube.ApiError as error:
        if namespace or error.status != HTTPStatus.FORBIDDEN:
            raise
        return await in_cluster(api, api.access.namespace)
    # The two agents of a silo that has joined two hubs count as one, if they have the same site file.
    found = {(one["metadata"]["namespace"], one["data"][KEY]) for one in listed if KEY in (one.get("data") or {})}
    found = {(place, text) for place, text in found if place == api.access.namespace} or found
    places = sorted({place for place, _ in found})
    if not found:
        where = f"the namespace {namespace}" if namespace else "the cluster"
        raise CliError(f"{where} has no agent from the silo's chart; specify the agent's --site and --namespace")
    if len(places) > 1:
        raise CliError(f"several namespaces have an agent: {', '.join(places)}; choose one with --namespace")
    if len(found) > 1:
        raise CliError(f"the agents in the namespace {places[0]} have different site files; choose one with --site")
    ((place, text),) = found
    try:
        content = document.parse("site.yaml", text)
    except JobError:
        raise CliError(f"the agent's ConfigMap in the namespace {place} is not valid YAML; specify --site") from None
    return FoundAgent(parse(content), namespace=place)
