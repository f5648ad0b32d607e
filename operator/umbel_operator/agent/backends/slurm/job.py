"""Builds a client's Slurm job: its script and its options."""

import math
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from umbel.common.contracts import exit_codes
from umbel_operator.agent.backends.container.command_line import APPTAINER_MOUNTS
from umbel_operator.agent.backends.container.mounts import dataset_mounts, list_targets, name_sources, site_mounts
from umbel_operator.agent.backends.local import client_command
from umbel_operator.agent.backends.slurm import container
from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions
from umbel_operator.agent.confinement.findings import Promises
from umbel_operator.agent.confinement.probe_report import probe_command
from umbel_operator.agent.confinement.probe_result import SLURM_REPORT, state_directory_of
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.allocation import Allocation, allocation
from umbel_operator.agent.decisions.routes import through_outlet
from umbel_operator.agent.settings.sbatch_options import MINUTE, sets_memory
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.settings.slurm import SlurmSettings
from umbel_operator.agent.storage.directory import LOG, OUTLET, REPORT, STATE, STATE_REPORT, TMP, TOKEN
from umbel_operator.agent.values.federatedclient import FederatedClient, ServerAddress

MIB = 1 << 20
# Some sites send a job's signals to every process. TERM would kill the workers of a data loader, and the partial update
# with them. So the notice of the time limit is a signal that processes ignore by default. Each task is this shell,
# which sends TERM to the client alone, and ends as the client does.
NOTICE = "URG"
FORWARD_NOTICE = "; ".join(
    (
        f"trap 'again=yes; kill -s TERM $client 2>/dev/null' {NOTICE} TERM INT",
        '"$@" & client=$!',
        "again=yes",
        # A signal interrupts `wait`. It returns 127 if an earlier call has collected the status.
        "while [ $again ]; do again=; wait $client; code=$?; [ $code = 127 ] || status=$code; done",
        "trap - TERM INT",
        "[ ${status:=127} -le 128 ] || kill -$((status - 128)) $$",
        "exit $status",
    )
)


@dataclass(frozen=True, slots=True)
class SlurmJob:
    """The batch job of one client: its options and its script.

    Attributes:
        outlet: HOST:PORT through which the client reaches the server, or "" if the client has a direct route.
        first: Whether to build the job as Umbel's first release did, which `digest` needs.
        image_file: The file into which the agent has pulled the image, if it has.
        module: A Python module that runs in place of the client.
    """

    client: FederatedClient
    site: SiteFile
    slurm: SlurmSettings
    server: ServerAddress
    folder: Path
    environment: Mapping[str, str]
    outlet: str = ""
    first: bool = False
    earlier_state: Path | None = None
    module: str = ""
    image_file: Path | None = None

    def script(self, token: str) -> str:
        """Returns the batch script. It ends at once if another start of the client is wanted by now. srun starts the
        client, so that the client gets the signals for the time limit, a preemption and scancel. srun has to be told a
        task's processors again, because since 22.05 it gives each task only one."""
        exports = [f"export {name}={shlex.quote(value)}" for name, value in self._environment().items()]
        token_file = shlex.quote(str(self.folder / TOKEN))
        lines = [
            "#!/bin/bash" if self._prepared else "#!/bin/sh",
            *([". /etc/profile"] if self._prepared else []),  # defines `module`, and may set PATH
            *exports,
            f'[ "$(cat {token_file})" = {shlex.quote(token)} ] || exit {exit_codes.STOPPED}',
            *self._preparation(),
            f"exec {' '.join(map(self._quote, [*self._srun(), *self._command(token)]))}",
        ]
        return "\n".join(lines) + "\n"

    def options(self, name: str, comment: str, left: float | None = None) -> JobOptions:
        """Returns the options with which the job is submitted.

        Args:
            left: Seconds that the silo's policy still lets the client run. Slurm's shortest time limit is a minute.
        """
        share = self._allocation
        slurm = self.slurm
        time = slurm.time_limit_seconds if left is None else min(slurm.time_limit_seconds, math.ceil(max(left, MINUTE)))
        # If the time before the limit were longer than the job itself, Slurm would stop the client as soon as it
        # starts.
        term = slurm.term_seconds if time == slurm.time_limit_seconds else min(slurm.term_seconds, time // 2)
        named_options = {"partition": slurm.partition, "account": slurm.account, "qos": slurm.qos}
        return JobOptions(
            name=name,
            folder=self.folder / STATE,
            output=self.folder / LOG,
            time_seconds=time,
            comment=comment,
            term_seconds=term,
            signal="TERM" if self.first else NOTICE,
            tasks=share.tasks,
            nodes=share.nodes,
            cpus_per_task=share.cpus_per_task,
            memory_mib=max(1, math.ceil(share.memory / MIB)) if share.memory is not None else None,  # 0 means all
            gpus_per_task=share.gpus_per_task,
            gpu_type=slurm.gpu_type,
            site={**slurm.options, **{key: value for key, value in named_options.items() if value is not None}},
        )

    def digest(self) -> str:
        """Returns a hash of the job, without the token and the agent's environment, which differs between shells.

        A client is restarted when its digest changes. So everything that a later version changes in the script has to
        be as before here, such as the prefixes and the binds of a container. Then an upgrade of the agent restarts no
        client.
        """
        plain = replace(self, environment={}, first=True, image_file=None)
        return client_command.digest(plain.script(""), plain.options("x", "").arguments())

    @property
    def _allocation(self) -> Allocation:
        share = allocation(self.client, self.site.pods)
        return replace(share, memory=None) if sets_memory(self.slurm.options) else share

    @property
    def _prefixes(self) -> tuple[str, ...]:
        """Returns the prefixes of the variables that a container gets."""
        return container.INSIDE[:1] if self.first else container.INSIDE

    @property
    def _prepared(self) -> bool:
        return bool(self.slurm.modules or self.slurm.setup)

    def _quote(self, word: str) -> str:
        """Quotes a word for the shell. The outlet's address is read when the job starts, because the agent may move to
        another node while the job is queued."""
        if self.outlet and not self.first and word == f"--server={through_outlet(self.server, self.outlet).url}":
            file = shlex.quote(str(self.folder / OUTLET))
            return f'{shlex.quote(word.removesuffix(self.outlet))}"$(cat {file})"'
        return shlex.quote(word)

    def _preparation(self) -> Iterator[str]:
        """Yields the lines that run before the client. The job ends if one of them fails."""
        steps = [(f"slurm.modules: {name}", f"module load {name}") for name in self.slurm.modules]
        if self.slurm.container is not None and self._prepared and not self.first:
            # A profile or a module may tell Apptainer to mount the center's file systems. Only the site file may.
            unwanted = [name for name in APPTAINER_MOUNTS if name not in self._environment()]
            steps.append(("clearing Apptainer's mounts", f"unset {' '.join(unwanted)}"))
        steps += [(f"slurm.setup[{n}]", f"eval {shlex.quote(line)}") for n, line in enumerate(self.slurm.setup)]
        for field, command in steps:
            message = shlex.quote(f"umbel: {field} has failed; correct the site file")
            yield f"{command} || {{ echo {message} >&2; exit {exit_codes.MISCONFIGURED}; }}"
        if self.slurm.container is not None and not self.first:
            yield f"mkdir -p {shlex.quote(str(self.folder / TMP))}"

    def _srun(self) -> list[str]:
        share = self._allocation
        srun = ["srun", "--export=ALL", f"--ntasks={share.tasks}", f"--cpus-per-task={share.cpus_per_task}"]
        return srun if self.first else [*srun, "/bin/sh", "-c", FORWARD_NOTICE, "sh"]

    def _environment(self) -> dict[str, str]:
        site_variables = {**self.slurm.environment, **self.site.datasets[self.client.dataset].env}
        site_variables |= client_variables.earlier_state(self.client, self.earlier_state)
        if not self.first:
            site_variables = (
                client_variables.gpu(self.client, self.site) | container.workdir_source(self.slurm) | site_variables
            )
            site_variables |= client_variables.compare_code(self.site) | client_variables.table(self.client, self.site)
        plain = client_command.environment(self.client, self.site, site_variables, self.environment)
        return (
            plain
            if self.slurm.container is None
            else container.container_environment(plain, site_variables, self._prefixes)
        )

    def _client_arguments(self, token: str) -> list[str]:
        slurm = self.slurm
        path = self.site.datasets[self.client.dataset].path
        data = path if slurm.container is None or path is None else container.data_path(path, first=self.first)
        grace = slurm.term_seconds
        server = through_outlet(self.server, self.outlet) if self.outlet else self.server
        report = REPORT if slurm.container is None or self.first else STATE_REPORT
        words = client_command.arguments(
            self.client,
            self.site,
            server=server,
            folder=self.folder,
            data=data,
            app_path=slurm.app_path,
            grace=grace,
            report=report,
        )
        words += client_command.fence_arguments(self.folder, token)
        words += [f"--rank-host={slurm.rank_host}"] if slurm.rank_host is not None else []
        return words

    def _command(self, token: str) -> list[str]:
        slurm = self.slurm
        if self.module:
            words = client_command.python(slurm.python or "python3", self.module)
        else:
            program = client_command.python(slurm.python) if slurm.python else ["umbel"]
            words = [*program, *self._client_arguments(token)]
        if slurm.container is not None:
            binds = container.binds(slurm, self.folder, self.site.datasets[self.client.dataset], first=self.first)
            options = [f"--bind={bind}" for bind in binds]
            options += [f"--bind={self.earlier_state}:{self.earlier_state}:ro"] if self.earlier_state else []
            if not self.first:
                options = [container.NO_HOSTFS, *container.writable(slurm, self.folder), *options]
                words = self._after_probe(words)
            image = slurm.container.images.get(self.client.image, self.image_file or f"docker://{self.client.image}")
            return container.command(slurm, str(image), options, words, self._prefixes)
        return words

    def _after_probe(self, command: list[str]) -> list[str]:
        """Returns the command that probes a rank's container, and then becomes ``command``."""
        assert self.slurm.container is not None
        share = self._allocation
        dataset = self.site.datasets[self.client.dataset]
        client_paths = [self.folder, self.folder / STATE, self.earlier_state, *(it.file for it in dataset.secret_env)]
        of_site = [*dataset_mounts(dataset, dataset.path and container.data_path(dataset.path))]
        promises = Promises(
            engine="Slurm",
            image=self.client.image,
            dataset=self.client.dataset,
            paths=container.probed_paths(self.folder, dataset),
            has_network=True,
            cpus=share.tasks * share.cpus_per_task,
            memory=int(share.memory or 0),
            site_command=(self.slurm.container.program, *self.slurm.container.options),
            site_files=name_sources(site_mounts(dataset, self.slurm.app_path), state_directory_of(self.folder)),
            targets=(
                *(str(path) for path in client_paths if path),
                "/tmp",
                "/var/tmp",
                *self.slurm.app_path,
                *list_targets(of_site),
            ),
        )
        report_file = str(self.folder / SLURM_REPORT)
        return probe_command("slurm", promises.paths, report_file, promises.model_dump_json(), *command)
