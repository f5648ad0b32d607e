"""Keeps an agent running after its user has logged out, with a systemd user unit or a line in the crontab."""

import contextlib
import re
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

# The agent needs these variables of the shell in which the command is typed: they say where the scheduler's commands
# are, how the hub is reached, and where a container engine has its images and its login. Neither systemd nor cron reads
# the files of a login shell.
KEPT = (
    *("PATH", "LD_LIBRARY_PATH", "SLURM_CONF", "SLURM_CONF_SERVER", "TZ", "XDG_STATE_HOME"),
    *("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "https_proxy", "http_proxy", "no_proxy"),
    *("GRPC_PROXY", "grpc_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"),
    *("XDG_RUNTIME_DIR", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "REGISTRY_AUTH_FILE", "DOCKER_HOST", "DOCKER_CONFIG"),
    *("CONTAINERS_CONF", "CONTAINERS_STORAGE_CONF", "APPTAINER_CACHEDIR", "APPTAINER_TMPDIR"),
)
PATHS = ("SLURM_CONF", "XDG_STATE_HOME", "SSL_CERT_FILE", "REGISTRY_AUTH_FILE", "DOCKER_CONFIG")
PATH_LISTS = ("PATH", "LD_LIBRARY_PATH", "SSL_CERT_DIR")
AGAIN_SECONDS = 30
LOGS_TO_FILE = "StandardOutput=append:"  # standard error follows it


def unit(
    silo: str, command: Sequence[str], environment: Mapping[str, str], log_file: Path | None, hosts: Sequence[str]
) -> str:
    """Returns the unit. KillMode lets the clients outlive the agent. The agent ends with status 0 if it was stopped, or
    if the silo was removed from the hub; then it is not restarted. Without ``log_file`` it logs to the journal.

    Args:
        hosts: Host names or machine IDs, of which one must match. Every machine that shares the home sees the unit.
    """
    conditions = "".join(f"ConditionHost=|{host}\n" for host in hosts)
    output = f"{LOGS_TO_FILE}{str(log_file).replace('%', '%%')}\n" if log_file else ""
    variables = "".join(
        f"Environment={_quoted(f'{name}={environment[name]}')}\n" for name in KEPT if environment.get(name)
    )
    return f"""\
[Unit]
Description=Umbel's agent of silo {silo}
{conditions}
[Service]
ExecStart={" ".join(_quoted(word).replace("$", "$$") for word in command)}
{variables}{output}Restart=on-failure
RestartSec={AGAIN_SECONDS}
KillMode=process

[Install]
WantedBy=default.target
"""


def script(command: Sequence[str], environment: Mapping[str, str]) -> str:
    """Returns the script that the line in the crontab starts, because cron limits the length of a line."""
    names = [name for name in KEPT if environment.get(name)]
    if environment.get("XDG_RUNTIME_DIR", "").startswith("/run/user/"):  # which is removed at logout
        names.remove("XDG_RUNTIME_DIR")
    exports = [f"export {name}={shlex.quote(environment[name])}\n" for name in names]
    return f"#!/bin/sh\n{''.join(exports)}exec {shlex.join(command)}\n"


def read_variables(text: str) -> dict[str, str]:
    """Returns the variables of `KEPT` that a unit or a script sets."""
    variables: dict[str, str] = {}
    for keyword, line in re.findall(r"^(Environment=|export )(.*)", text, re.MULTILINE):
        with contextlib.suppress(ValueError):  # somebody has edited it
            words = shlex.split(line if keyword == "export " else line.replace("%%", "%"))
            variables.update(word.partition("=")[::2] for word in words)
    return {name: value for name, value in variables.items() if name in KEPT}


def crontab(program: str, lock: str, log: str) -> str:
    """Returns a line that starts the agent every five minutes. `flock` ends at once while the agent runs. A % would end
    the command for cron."""
    words = shlex.join(under_lock(program, lock))
    return f"*/5 * * * * {words} >>{shlex.quote(log)} 2>&1".replace("%", r"\%")


def under_lock(program: str, lock: str) -> list[str]:
    """Returns the command that runs ``program`` unless it runs already."""
    return ["flock", "--nonblock", "--close", lock, program]


def names_file(line: str, file: Path) -> bool:
    """Whether a line of a crontab names this file."""
    try:
        words = shlex.split(line.replace(r"\%", "%"), comments=True)
    except ValueError:  # a line of something else, with an open quote
        return False
    return any(word.endswith(f"/{file.name}") and Path(word).resolve() == file.resolve() for word in words)


def _quoted(word: str) -> str:
    """Quotes a word for systemd, for which a % begins a specifier."""
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("\n", "\\n")
    return f'"{escaped}"'
