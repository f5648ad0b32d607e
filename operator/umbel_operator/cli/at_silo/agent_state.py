"""How the commands of a silo's administrator find what the agent stores: in a folder, or in the silo's cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, TypeVar, get_args

import click

from umbel.errors import CliError
from umbel_operator import access, kube
from umbel_operator.agent.backends import selection
from umbel_operator.agent.privacy.store import DamagedRecord
from umbel_operator.agent.settings.site import BackendName, SiteFile, load

Result = TypeVar("Result")


class SiloNamespace(NamedTuple):
    """A namespace in the silo's cluster, with a connection to that cluster's API."""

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
                type=click.Choice(get_args(BackendName)),
                default="kubernetes",
                show_default=True,
                help="The agent's --backend.",
            ),
            click.option("--state-dir", type=click.Path(path_type=Path), help="The agent's --state-dir."),
            click.option(
                "--kubeconfig", type=click.Path(path_type=Path), help="Kubeconfig for the silo's own cluster."
            ),
            click.option("--namespace", default="", metavar="NAME", help="Where the clients run."),
        )
    ):
        command = option(command)
    return command


@dataclass(frozen=True, slots=True)
class AgentState:
    """The place that `silo_options` name, and the site file that was read for it."""

    site: SiteFile
    backend: BackendName
    state_dir: Path | None
    kubeconfig: Path | None
    namespace: str

    @classmethod
    def of(cls, site_file: Path, backend: BackendName, **where: Any) -> AgentState:
        """Raises SiteError or CliError."""
        state = cls(load(site_file, backend), backend, **where)
        selection.check_options(backend, {"--kubeconfig": state.kubeconfig, "--namespace": state.namespace})
        if backend == "kubernetes" and state.state_dir is not None:
            raise CliError("--state-dir: is not where an agent in a cluster keeps its state; leave it out")
        return state

    @property
    def folder(self) -> Path:
        return self.state_dir or selection.default_directory(self.site.silo)

    def run(self, work: Callable[[str, Path | SiloNamespace], Awaitable[Result]]) -> Result:
        """Runs ``work`` with the silo's name and the place. Raises CliError."""
        try:
            return asyncio.run(self._run(work))
        except (access.AccessError, DamagedRecord) as error:
            raise CliError(str(error)) from None
        except kube.ApiError as error:
            raise CliError(f"the silo's API server: {error}") from None
        except OSError as error:
            raise CliError(f"--state-dir: cannot be used ({error.strerror})") from None

    async def _run(self, work: Callable[[str, Path | SiloNamespace], Awaitable[Result]]) -> Result:
        if self.backend != "kubernetes":
            return await work(self.site.silo, self.folder)
        api = kube.Kube.from_kubeconfig(self.kubeconfig or access.default_kubeconfig())
        try:
            return await work(self.site.silo, SiloNamespace(api, self.namespace or api.access.namespace))
        finally:
            await api.close()
