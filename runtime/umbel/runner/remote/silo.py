"""A remote silo's side of a run: checks this machine against the bundle, and keeps the silo's client alive."""

import asyncio
import contextlib
import json
import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import yaml

from umbel.client.environment import workdir
from umbel.common import files
from umbel.common.contracts import exit_codes
from umbel.errors import CliError
from umbel.runner import processes
from umbel.runner.forking.servers import ForkServers
from umbel.runner.remote.bundle import RunBundle, SiloTerms, changed_files
from umbel.runner.restarts import RestartLater, Restarts
from umbel.runner.supervisor import CLIENT_DONE, STOP_SIGNALS
from umbel.runner.tables import TABLE_FILE
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.registry import transport_for
from umbel.wire.tls import client_context
from umbel.wire.transport import TransportError

ANSWER_SECONDS = 20.0
UNTRUSTED = "CERTIFICATE_VERIFY_FAILED"  # the name of the error in OpenSSL, and in gRPC's BoringSSL
MOST_FILES = 5  # in an error


def check_code(terms: SiloTerms, folder: Path) -> None:
    """Checks that the folder has the same code as the run.

    Raises:
        CliError: A file differs or is missing.
    """
    changed = changed_files(folder, terms.code)
    if changed:
        faults = [f"{name} {'differs' if (folder / name).exists() else 'is missing'}" for name in changed[:MOST_FILES]]
        raise CliError(
            f"{folder}: does not match the run's code: {', '.join(faults)}; copy the job's folder from its machine"
        )


@dataclass(frozen=True, slots=True)
class RemoteSilo:
    """One silo of a run that is on another machine. ``path`` has what ``silos/<name>`` has in a run's directory."""

    bundle: RunBundle
    path: Path

    @property
    def model(self) -> Path:
        return self.path / "state" / "model.safetensors"

    @property
    def saved_files(self) -> Path:
        """The folder with what the job's code has written. It does not exist if that is nothing."""
        return self.path / "state" / workdir.NAME

    @property
    def _report(self) -> Path:
        return self.path / "ended.json"

    @property
    def _credentials(self) -> Credentials:
        tls = self.path / "tls"
        return Credentials(tls / "tls.crt", tls / "tls.key", tls / "ca.crt")

    @property
    def outcome(self) -> str:
        """Complete or Failed, once the client has seen the job's end."""
        return str(json.loads(self._report.read_bytes())["outcome"]) if self._report.exists() else ""

    def claim(self) -> None:
        """Makes the directory. Raises CliError if it has anything but this silo's state in this run."""
        owner = self.path / f".{self.bundle.terms.silo}-{self.bundle.terms.run}"
        try:
            self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
            if not owner.exists() and any(self.path.iterdir()):
                raise CliError(
                    f"{self.path} is not empty, and does not belong to this silo and run; choose another path with "
                    "--out"
                )
            owner.touch()
        except OSError as error:
            raise CliError(
                f"{self.path} cannot be created: {error.strerror}; choose another path with --out"
            ) from error

    def unpack(self) -> None:
        """Writes the client's files. Raises CliError."""
        bundle = self.bundle
        credentials = self._credentials
        credentials.key.parent.mkdir(exist_ok=True, mode=0o700)
        texts = {
            credentials.key: bundle.key,
            credentials.certificate: bundle.certificate,
            credentials.authorities: bundle.authority,
            self.path / "privacy.json": bundle.terms.privacy,
            self.path / TABLE_FILE: yaml.safe_dump(bundle.terms.table),
        }
        for file, text in texts.items():
            files.replace(file, text.encode(), mode=0o600)
        try:
            client_context(credentials)
        except OSError:
            raise CliError("the bundle's key or certificates are corrupt; copy the file again") from None

    def check_server(self) -> None:
        """Checks that the run's server answers. A silo in the middle of the job passes, and waits for the server.

        Raises:
            CliError: The server does not answer, or belongs to another run.
        """
        fault = asyncio.run(self._try_server())
        address = self.bundle.address.partition("://")[2]
        if UNTRUSTED in fault:
            raise CliError(
                f"the bundle does not belong to the run at {address}; copy the latest bundle that this run wrote. If "
                "you already did, compare the two machines' clocks"
            )
        if fault and self.outcome:
            raise CliError(f"the job has ended as {self.outcome}, and this silo's files are in {self.path}")
        if fault and not (self.path / "state").exists():
            raise CliError(
                f"cannot reach {address}; check that `umbel run` is running there and that no firewall blocks the "
                f"port, or specify another address with --server HOST:PORT ({fault})"
            )

    async def _try_server(self) -> str:
        """Returns why the server cannot be reached. It refuses a session without Hello, and notes nothing."""
        url = self.bundle.address
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                connection = await transport_for(url).connect(url, self._credentials, self.bundle.terms.server_name)
                try:
                    session = await connection.session()
                    await session.send(pb.ClientMessage(declare=pb.Declare()))
                    await anext(aiter(session), None)
                finally:
                    await connection.close()
        except TimeoutError:
            return f"no answer in {ANSWER_SECONDS:g} s"
        except TransportError as error:
            return str(error)
        return ""

    def take_part(self, source: Path, data: Path | None, ranks: int, note: Callable[[str], None]) -> int:
        """Runs the client in this terminal until the job has ended. Returns its last exit code."""
        terms = self.bundle.terms
        arguments = [
            *("client", "--server", self.bundle.address, "--server-name", terms.server_name),
            *("--tls", str(self.path / "tls"), "--state", str(self.path / "state"), "--report", str(self._report)),
            *("--client", terms.client, "--silo", terms.silo, "--dataset", terms.dataset),
            *("--path", str(source), "--ranks", str(ranks), "--share-exceptions"),
            *("--log-file", str(self.path / "client.log")),
            *(("--algorithm", terms.strategy) if ":" in terms.strategy else ()),
            *(("--privacy", str(self.path / "privacy.json")) if terms.privacy else ()),
            *(("--table", str(self.path / TABLE_FILE)) if terms.table else ()),
            *(("--data", str(data)) if data else ()),
        ]
        if self.model.exists():  # a client that finds it would not join a run that has got more rounds
            self.model.replace(self.path / "earlier-model.safetensors")
        self._report.unlink(missing_ok=True)
        return asyncio.run(_keep_alive(arguments, note))


async def _keep_alive(arguments: list[str], note: Callable[[str], None]) -> int:
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    for number in STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            loop.add_signal_handler(number, stopping.set)
    stopped = asyncio.create_task(stopping.wait())
    restarts = Restarts(CLIENT_DONE)
    while not stopping.is_set():
        process = await processes.start(arguments, None, False, ForkServers(), first_gpu=None)
        restarts.started(loop.time())
        ended = asyncio.create_task(process.wait())
        await asyncio.wait([ended, stopped], return_when=asyncio.FIRST_COMPLETED)
        if stopping.is_set():
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
            await ended
            break
        decision = restarts.ended(ended.result(), loop.time())
        if not isinstance(decision, RestartLater):
            return ended.result()
        pause = decision.at - loop.time()
        note(f"the client {decision.why}; restarting it in {pause:.0f} s")
        await asyncio.wait([stopped], timeout=pause)
    return exit_codes.INTERRUPTED
