"""How the commands of a silo's administrator find what the agent stores: in a folder, or in the silo's cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple, TypeVar, get_args

import click

from umbel.errors import CliError
from umbel_operator import access, kube
from umbel_operator.agent.backends import selection
from umbel_operator.agent.privacy.store import DamagedRecord
from umbel_operator.agent.settings import site

Result = TypeVar("Result")


class SiloNamespace(NamedTuple):
    api: kube.Kube
    name: str


def silo_options(command: Callable[..., Any]) -> Callable[..., Any]:
    for option in reversed(
        (
            click.option(
                "--site", "site_file", required=True, type=click.Path(path_type=Path), help="The silo's site file."
            ),
            click.option(
                "--backend",
                type=click.Choice(get_args(site.BackendName)),
                default="kubernetes",
                show_default=True,
                help="As the agent's.",
            ),
            click.option("--state-dir", type=click.Path(path_type=Path), help="As the agent's."),
            click.option("--kubeconfig", type=click.Path(path_type=Path), help="For the silo's own cluster."),
            click.option("--namespace", default="", metavar="NAME", help="Where the clients run."),
        )
    ):
        command = option(command)
    return command


def with_state(
    work: Callable[[str, Path | SiloNamespace], Awaitable[Result]],
    site_file: Path,
    backend: site.BackendName,
    state_dir: Path | None,
    kubeconfig: Path | None,
    namespace: str,
) -> Result:
    """Runs ``work`` with the silo's name and the place that `silo_options` name. Raises CliError."""
    silo = site.load(site_file, backend).silo
    selection.check_options(backend, {"--kubeconfig": kubeconfig, "--namespace": namespace})
    if backend == "kubernetes" and state_dir is not None:
        raise CliError("--state-dir: is not where an agent in a cluster keeps its state; leave it out")

    async def run() -> Result:
        if backend != "kubernetes":
            return await work(silo, state_dir or selection.default_directory(silo))
        api = kube.Kube.from_kubeconfig(kubeconfig or access.default_kubeconfig())
        try:
            return await work(silo, SiloNamespace(api, namespace or api.access.namespace))
        finally:
            await api.close()

    try:
        return asyncio.run(run())
    except (access.AccessError, DamagedRecord) as error:
        raise CliError(str(error)) from None
    except kube.ApiError as error:
        raise CliError(f"the silo's API server: {error}") from None
    except OSError as error:
        raise CliError(f"--state-dir: cannot be used ({error.strerror})") from None
