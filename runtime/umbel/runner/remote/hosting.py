"""Hosts a run for remote silos: checks the options, writes the bundles, and reports which silos have not joined."""

import errno
import ipaddress
import os
import shutil
import socket
import sys
from collections.abc import Collection, Mapping
from importlib import metadata
from pathlib import Path

from umbel.common import files
from umbel.common.contracts import job_states
from umbel.common.contracts.gain_baselines import needs_trials
from umbel.common.contracts.job_code import code_digests
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.manifest.errors import nearest
from umbel.privacy.terms import needs_terms
from umbel.report.units import quoted, short
from umbel.runner import datasets
from umbel.runner.directory import RunDirectory
from umbel.runner.progress import Presenter, Status
from umbel.runner.remote.bundle import RunBundle, SiloTerms, changed_files
from umbel.status import silos as silo_rows
from umbel.wire import address, pki

USUAL_PORT = 8443
ALL_ADDRESSES = ("0.0.0.0", "::")


def check_options(job: FederatedJob, listen: str, remote: Collection[str], port: int) -> None:
    """Checks that ``--remote``, ``--listen`` and ``--port`` fit the job and each other.

    Raises:
        CliError: An option is invalid, or the address is not free.
    """
    known = [silo.name for silo in job.spec.silos]
    for name in remote:
        if name not in known:
            raise CliError(f"--remote {name}: silo not found; {nearest(name, known)}")
    if remote and not listen:
        raise CliError(
            "--remote requires --listen HOST:PORT, the address that other machines use to reach this machine"
        )
    if listen and not remote:
        raise CliError(
            "--listen: no silo is on another machine; start the run with --remote SILO, or remove the option"
        )
    if listen and port:
        raise CliError(f"--port {port}: the run listens on {listen}; specify the port as --listen HOST:{port}")
    if listen:
        _check_free(listen)


def _check_free(listen: str) -> None:
    host, port = bound_address(listen)
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        if error.errno == errno.EADDRNOTAVAIL:
            command = "ipconfig getifaddr en0" if sys.platform == "darwin" else "hostname -I"
            remedy = f"use an address that `{command}` prints, or 0.0.0.0:{port} for all interfaces"
            raise CliError(f"--listen {listen}: is not an address of this machine; {remedy}") from None
        raise CliError(f"--listen {listen}: {os.strerror(error.errno or 0)}; choose another port") from None


def bound_address(listen: str) -> tuple[str, int]:
    """Returns the IP address and the port of ``--listen``. Raises CliError."""
    host, port = host_and_port("--listen", listen)
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        raise CliError(f"--listen {listen}: cannot resolve the host name; specify this machine's IP address") from None
    _, ip = min((family, str(place[0])) for family, *_, place in found)  # IPv4 first
    if ipaddress.ip_address(ip).is_loopback and host not in (ip, "localhost"):
        fault = f"on this machine the name resolves to {ip}, which no other machine can reach"
        raise CliError(
            f"--listen {listen}: {fault}; specify this machine's IP address, or 0.0.0.0:{port} for all interfaces"
        )
    return ip, port


def host_and_port(option: str, given: str) -> tuple[str, int]:
    """Parses the HOST:PORT value of an option.

    Raises:
        CliError: The value is not a host with a fixed port.
    """
    try:
        host, port = address.parse(given, USUAL_PORT)
    except (address.AddressError, ValueError) as error:
        raise CliError(f"{option} {error}") from None
    if not host or host.isdecimal() or not port or "/" in given or given.endswith(":"):
        raise CliError(f"{option} {given}: is not a host with a fixed port; use a value like 192.168.1.20:{USUAL_PORT}")
    return host, port


def local_part(job: FederatedJob, remote: Collection[str]) -> FederatedJob:
    """Returns the job with only the silos on this machine, to check their options against."""
    silos = tuple(silo for silo in job.spec.silos if silo.name not in remote)
    return job.model_copy(update={"spec": job.spec.model_copy(update={"silos": silos})})


def check_local(
    job: FederatedJob, remote: Collection[str], data: Collection[str], rules: Collection[str], debugged: str
) -> None:
    """Refuses settings that would have to be applied to a silo on another machine.

    Raises:
        CliError: An option or a baseline concerns such a silo.
    """
    read_here = {silo.dataset for silo in job.spec.silos if silo.name not in remote}
    for silo in job.spec.silos:
        if silo.name not in remote:
            continue
        fault = f"{silo.name} is on another machine"
        if silo.dataset in data and silo.dataset not in read_here:
            raise CliError(
                f"--data {silo.dataset}: {fault}; remove the option here, and pass it to `umbel join` on that machine"
            )
        if needs_trials(job.spec.results.compare_with) and silo.name not in job.spec.test_silos:
            remedy = "remove Alone and BestAlone, or use a hub, whose silos run their own trials"
            raise CliError(f"spec.results.compareWith: {fault}, so this run cannot train it alone; {remedy}")
        if silo.name in rules:
            raise CliError(f"--eligibility {silo.name}: {fault}; remove the option")
        if silo.name == debugged:
            raise CliError(f"--silo {debugged}: {fault}; specify a silo on this machine")


def settle_terms(run: RunDirectory, job: FederatedJob, presenter: Presenter) -> dict[str, SiloTerms]:
    """Returns the terms of each remote silo. Call it before the run's certificates are issued.

    Only a silo can check its code against its bundle. So if a resumed run has other code or terms, it gets a new CA,
    which keeps the earlier bundles out.
    """
    source = Path(run.facts.source)
    code = code_digests(source)
    terms = {silo.name: _terms(run, job, silo.name, code) for silo in job.spec.silos if silo.name in run.facts.remote}
    kept = {name: run.ca / f"{name}.terms.json" for name in terms}
    if any(files.exists(file) and not _still_hold(file, terms[name], source) for name, file in kept.items()):
        shutil.rmtree(run.ca)
        presenter.note("the job's code or settings have changed, so the earlier bundles no longer work")
    run.ca.mkdir(exist_ok=True, mode=0o700)
    for name, file in kept.items():
        if not files.exists(file):
            files.replace(file, terms[name].model_dump_json().encode())
    return {name: SiloTerms.model_validate_json(file.read_bytes()) for name, file in kept.items()}


def _still_hold(file: Path, now: SiloTerms, source: Path) -> bool:
    try:
        earlier = SiloTerms.model_validate_json(file.read_bytes())
    except ValueError:  # of another version
        return False
    # An upgrade changes nothing that a silo has agreed to.
    comparable = now.model_copy(update={"code": earlier.code, "version": earlier.version})
    return earlier == comparable and not changed_files(source, earlier.code)


def _terms(run: RunDirectory, job: FederatedJob, name: str, code: dict[str, str]) -> SiloTerms:
    spec = job.spec
    silo = next(silo for silo in spec.silos if silo.name == name)
    takes_data = datasets.reads_paths(job)
    local = {other.dataset for other in local_part(job, run.facts.remote).spec.silos}
    all_have_paths = bool(local) and local <= run.facts.data.keys()
    return SiloTerms(
        version=metadata.version("umbel"),
        run=run.facts.uid,
        job=job.metadata.name,
        server_name=pki.server_name(job.metadata.name, job.metadata.namespace),
        silo=name,
        dataset=silo.dataset,
        client=spec.app.reference_with(silo.config),
        strategy=spec.strategy.name,
        privacy=run.silo_privacy(name).read_text("utf-8") if needs_terms(job) else "",
        table=run.facts.tables.get(silo.dataset, {}),
        takes_data=takes_data,
        needs_data=takes_data and bool(spec.app.script or spec.analysis or all_have_paths),
        code={} if spec.analysis and not spec.prepare else code,
    )


class InvitingPresenter:
    """A presenter that writes the bundles once the server listens, and says for which remote silos the run waits."""

    def __init__(self, inner: Presenter, run: RunDirectory, scheme: str, terms: Mapping[str, SiloTerms]) -> None:
        self._inner = inner
        self._run = run
        self._terms = terms
        host, port = host_and_port("--listen", run.facts.listen)
        self._address = address.join(socket.gethostname() if host in ALL_ADDRESSES else host, port)
        # The other machines may not know this one's name.
        self._server_option = f" --server {address.join('ADDRESS', port)}" if host in ALL_ADDRESSES else ""
        self._scheme = scheme
        self._absent: list[str] | None = None
        self._failed: set[str] = set()

    def note(self, text: str) -> None:
        self._inner.note(text)

    def show(self, status: Status) -> None:
        if self._absent is None:
            self._absent = []
            for terms in self._terms.values():
                self._invite(terms)
        if status.phase not in job_states.ENDED:
            self._tell_failures(status)
            self._tell_who_is_absent(status)
        self._inner.show(status)

    def close(self) -> None:
        self._inner.close()

    def _invite(self, terms: SiloTerms) -> None:
        tls = self._run.silo(terms.silo) / "tls"
        bundle = RunBundle(
            address=f"{self._scheme}://{self._address}",
            terms=terms,
            key=(tls / "tls.key").read_text("ascii"),
            certificate=(tls / "tls.crt").read_text("ascii"),
            authority=(tls / "ca.crt").read_text("ascii"),
        )
        file = self._run.path / f"{terms.silo}.bundle"
        files.replace(file, bundle.model_dump_json(indent=2).encode(), mode=0o600)
        folder = quoted(Path(Path(self._run.facts.source).name))
        data = " --data PATH" if terms.takes_data else ""
        self.note(f"{terms.silo}: its machine needs the job's folder and the secret file {short(file)}. There, run:")
        self.note(f"    umbel join {file.name} {folder}{data}{self._server_option}")
        if self._server_option:
            self.note("    ADDRESS is the address that the other machine uses to reach this machine")

    def _tell_failures(self, status: Status) -> None:
        failed = {row.name: row.exception or row.failure for row in status.silos if row.failure}
        for name in self._terms:
            if name in failed and name not in self._failed:
                self.note(f"{name} failed on its machine ({failed[name]}); see the output of `umbel join` there")
        self._failed = set(failed)

    def _tell_who_is_absent(self, status: Status) -> None:
        connected = {row.name for row in status.silos if row.state == silo_rows.CONNECTED}
        absent = [name for name in self._terms if name not in connected]
        for name in sorted(connected.intersection(self._absent or ())):
            self.note(f"{name} has connected")
        if absent and absent != self._absent:
            self.note(f"waiting for {', '.join(absent)} to connect to {self._address}")
        self._absent = absent
