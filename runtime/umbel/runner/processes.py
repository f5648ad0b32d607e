"""Starts the processes of a run: their command lines, environment and logs."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from umbel.client.environment import workdir
from umbel.client.environment.gpu_sharing import share_gpus
from umbel.common.processes.spawn import Command, Spawned, spawn
from umbel.runner import variables
from umbel.runner.directory import RunDirectory
from umbel.runner.forking.servers import ForkServers
from umbel.runner.identities import Identities
from umbel.runner.tables import TABLE_FILE

MODULE = "umbel"  # what the processes run, as with `python -m`


@dataclass(frozen=True, slots=True)
class CommandLines:
    """The command lines of the server and the clients of one run.

    Attributes:
        clients: The value of ``--client``, by silo.
        job: A manifest for the server. None means the one in the run's directory.
        debugged: The silo that runs in the terminal, or empty.
        scheme: grpcs or https.
        privacy: Whether each silo has a privacy file.
        listen: The server's second address, for silos on other machines, or empty.
    """

    run: RunDirectory
    identities: Identities
    clients: Mapping[str, str]
    job: Path | None = None
    debugged: str = ""
    scheme: str = "grpcs"
    strategy: str = ""
    privacy: bool = False
    listen: str = ""

    def server(self, port: int) -> list[str]:
        """Returns the server's command line. ``port`` is 0 for any free one."""
        run = self.run
        urls = [f"{self.scheme}://{address}" for address in (f"127.0.0.1:{port}", self.listen) if address]
        return [
            *("server", "--job", str(self.job or run.job), "--uid", run.facts.uid),
            *("--state", str(run.server_state), "--tls", str(run.server_tls)),
            *("--listen", ",".join(urls), "--admin", "127.0.0.1:0", "--http", "127.0.0.1:0"),
            *("--observer", self.identities.observer, "--endpoints", str(run.endpoints)),
            *("--starting", str(run.starting), "--path", run.facts.source),
        ]

    def first_gpu(self, name: str) -> int:
        """Returns the number of the GPU that this process prefers. The local silos' ranks take them in turn."""
        local = [silo for silo in self.clients if silo not in self.run.facts.remote]
        return local.index(name) * self.run.facts.ranks if name in local else 0

    def silo(self, name: str, dataset: str, url: str) -> list[str]:
        directory = self.run.silo(name)
        facts = self.run.facts
        data = facts.data.get(dataset)
        rules = facts.eligibility.get(name)
        return [
            *("client", "--server", url, "--server-name", self.identities.server_name),
            *("--tls", str(directory / "tls"), "--state", str(self.run.silo_state(name))),
            *("--client", self.clients[name], "--silo", name, "--dataset", dataset),
            *(("--algorithm", self.strategy) if ":" in self.strategy else ()),
            *(("--privacy", str(self.run.silo_privacy(name))) if self.privacy else ()),
            *(("--ranks", str(facts.ranks)) if facts.ranks > 1 else ()),
            *(("--data", data) if data else ()),
            *(("--table", str(directory / TABLE_FILE)) if dataset in facts.tables else ()),
            *(("--eligibility", rules) if rules else ()),
            "--share-exceptions",  # one user owns all silos of a local run
            *(("--stop-seconds", "0") if name == self.debugged else ()),  # Ctrl-C must not wait for the debugger
            *("--path", self.run.facts.source),
        ]


def environment(first_gpu: int | None = 0) -> dict[str, str]:
    """Returns the environment of a run's process.

    Args:
        first_gpu: See `share_gpus`. It is None for a silo that has this machine to itself.
    """
    inherited = variables.for_children(has_machine=first_gpu is None) | {workdir.SOURCE: os.getcwd()}
    return inherited if first_gpu is None else share_gpus(inherited, first_gpu)


async def start(
    arguments: Sequence[str], log: Path | None, debugging: bool, servers: ForkServers, first_gpu: int | None = 0
) -> Spawned:
    """Starts an `umbel` command.

    The command gets its own process group. So Ctrl-C at the terminal reaches only the supervisor, which then ends all
    processes in order.

    Args:
        log: The file to which the output is appended. If None, the command uses this terminal. It then stays in this
            process group, since other groups cannot read from the terminal.
        debugging: Whether another process has the terminal, so that `breakpoint()` must do nothing in the new process.
    """
    if log is None:
        return await spawn(Command(MODULE, arguments, environment(first_gpu)), None)
    log.parent.mkdir(parents=True, exist_ok=True)
    with log.open("ab") as output, open(os.devnull, "rb") as nothing:  # noqa: ASYNC230  # it never blocks
        command = Command(
            MODULE,
            arguments,
            {**environment(first_gpu), **({"PYTHONBREAKPOINT": "0"} if debugging else {})},
            (nothing.fileno(), output.fileno(), output.fileno()),
            own_group=True,
            # The rule maxLoad tells the silo's own work from that of others by which processes descend from the client.
            fork_server=None if "--eligibility" in arguments else servers.user_code,
        )
        return await spawn(command, servers.clients if arguments[0] == "client" else servers.server)


def see(log: Path | None) -> str:
    """Returns the end of a message that points to a log; empty for a process that writes to the terminal."""
    return f" (see {log})" if log else ""


def last_line(log: Path) -> str:
    """Returns the last line of a log that is not empty; empty if there is none."""
    try:
        lines = [line.strip() for line in log.read_text("utf-8", errors="replace").splitlines()]
    except OSError:
        return ""
    return next((line for line in reversed(lines) if line), "")
