"""The command line and the environment of a client that runs outside a cluster. Pure."""

import hashlib
import json
from collections.abc import Mapping, Sequence
from pathlib import Path

from umbel.common.contracts.script_command import as_it_runs
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.resources import effective, whole_cpus
from umbel_operator.agent.settings import eligibility
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.settings.site_datasets import SiteDataset
from umbel_operator.agent.storage.directory import REPORT, STATE, TLS, TOKEN
from umbel_operator.agent.values.federatedclient import FederatedClient, ServerAddress
from umbel_operator.agent.values.managed_client import PRIVACY

# A client gets only these of the agent's environment variables.
INHERITED_VARIABLES = ("PATH", "HOME", "LANG")
SHARE_FOR_SENDING = 2 / 3  # of the time from TERM to KILL, in which a client may still send its work
PATH = "/usr/local/bin:/usr/bin:/bin"
THREADS = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")


def arguments(
    client: FederatedClient,
    site: SiteFile,
    server: ServerAddress,
    folder: Path,
    data: str | None,
    app_path: Sequence[str],
    grace: float,
    report: str = REPORT,
    *,
    reads_secrets: bool = True,
) -> list[str]:
    """Returns the arguments of the ``umbel`` command that runs the client.

    Args:
        folder: The client's folder, as the client sees it.
        data: The path of the dataset, as the client sees it.
        grace: Seconds from TERM to KILL, most of which the client may use to send its work.
        report: The file in the folder to which the client reports the end of the job.
        reads_secrets: Whether the client itself reads the files of the dataset's `secretEnv`.
    """
    weight = site.datasets[client.dataset].weight
    options = {
        "--server": server.url,
        "--server-name": server.name,
        "--tls": str(folder / TLS),
        "--client": as_it_runs(client.client),
        "--silo": client.silo,
        "--dataset": client.dataset,
        **({"--data": data} if data is not None else {}),
        **({"--weight": str(weight)} if weight else {}),
        "--state": str(folder / STATE),
        **({"--privacy": str(folder / TLS / PRIVACY)} if client.terms else {}),
        "--report": str(folder / report),
        "--stop-seconds": f"{grace * SHARE_FOR_SENDING:g}",
    }
    # Each option and its value are one word, because a value may begin with a dash.
    words = [f"{option}={value}" for option, value in options.items()]
    words += eligibility.arguments(site.eligibility)
    if reads_secrets:
        words += [f"--secret-env={secret}" for secret in secret_files(site.datasets[client.dataset])]
    return ["client", *words, *(f"--path={path}" for path in app_path)]


def secret_files(dataset: SiteDataset) -> list[str]:
    """Returns each secret variable as NAME=FILE."""
    return [f"{variable.name}={variable.file}" for variable in dataset.secret_env]


def fence_arguments(folder: Path, token: str) -> list[str]:
    """Returns the arguments that make a client exit as soon as a newer start has replaced it."""
    return ["--while", str(folder / TOKEN), token]


def python(program: str, module: str = "umbel") -> list[str]:
    """Runs Python with -P, so that it does not import modules from the folder in which it is started."""
    return [program, "-P", "-m", module]


def environment(
    client: FederatedClient, site: SiteFile, site_variables: Mapping[str, str], agent_environment: Mapping[str, str]
) -> dict[str, str]:
    """Returns a plain process's variables. The dataset's override the site's, and those the agent's."""
    inherited = {name: agent_environment[name] for name in INHERITED_VARIABLES if name in agent_environment}
    return {"PATH": PATH, **inherited, **image_environment(client, site, site_variables)}


def image_environment(client: FederatedClient, site: SiteFile, site_variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the `environment` without the variables that describe the machine, of which an image has its own."""
    threads = str(whole_cpus(effective(client, site.pods)["limits"]))
    site_variables = {**site_variables, **site.datasets[client.dataset].env, **client_variables.of_job(client, site)}
    return {**dict.fromkeys(THREADS, threads), "PYTHONUNBUFFERED": "1", **site_variables}


def digest(*parts: object) -> str:
    """Returns a hash of everything that a client is started with. The client is restarted when it changes."""
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:16]


def start_digest(command: str, client: FederatedClient, site: SiteFile) -> str:
    """Returns what is recorded of a start: the `digest` of its command, and that of its table's settings."""
    return f"{command}/{client_variables.table_digest(client, site)}"


def is_outdated(recorded: str, command: str, client: FederatedClient, site: SiteFile) -> bool:
    """Whether a client whose `start_digest` was ``recorded`` has to be restarted."""
    earlier_command, _, earlier_table = recorded.partition("/")
    return earlier_command != command or client_variables.table_changed(client, site, earlier_table)
