"""The variables of `make demo` and `make demo-down`, which the Makefile passes on as options."""

import argparse
import json
import shlex
from dataclasses import dataclass
from pathlib import Path

from umbel_cluster import layout
from umbel_cluster.tools import ClusterError

from umbel.images.builder import REFERENCE, registry_of

from .target import Registry

EXAMPLE = "make demo KUBECONFIG=FILE REGISTRY=registry.example.org/fl"


@dataclass(frozen=True)
class Arguments:
    """What the user has asked for. Without a kubeconfig, the demo starts a cluster with the name ``cluster``."""

    command: str
    folder: Path
    cluster: str
    kubeconfig: Path | None
    registry: Registry | None
    release: str = ""

    @property
    def naming_the_cluster(self) -> str:
        if self.kubeconfig:
            # `make demo-down` needs RELEASE too, to know that it needs no root.
            release = f" RELEASE={self.release}" if self.release else ""
            return f"KUBECONFIG={shlex.quote(str(self.kubeconfig))}{release}"
        return "" if self.cluster == "demo" else f"NAME={self.cluster.removeprefix('demo-')}"


def parse(words: list[str]) -> Arguments:
    """Raises ClusterError in the words of the Makefile. An empty variable is a mistake, and not the default."""
    parser = argparse.ArgumentParser(prog="umbel_demo")
    parser.add_argument("command", choices=("up", "down"))
    parser.add_argument("folder", type=Path)
    for variable in ("NAME", "KUBECONFIG", "REGISTRY", "LOGIN", "PLAIN_HTTP", "RELEASE"):
        parser.add_argument(f"--{variable}")
    given = parser.parse_args(words)
    cluster = "demo" if given.NAME is None else f"demo-{given.NAME}"
    layout.folder(cluster)
    if given.KUBECONFIG is None:
        for variable in ("REGISTRY", "LOGIN", "PLAIN_HTTP", "RELEASE"):
            if getattr(given, variable) is not None:
                raise ClusterError(f"{variable} is only for a cluster of your own, so name that too: {EXAMPLE}")
        return Arguments(given.command, given.folder, cluster, None, None)
    if given.NAME is not None:
        raise ClusterError("NAME is for a cluster that the demo starts, and KUBECONFIG for your own; give one of them")
    kubeconfig = _file("KUBECONFIG", given.KUBECONFIG, "one kubeconfig, whose current context is the cluster to use")
    release = "" if given.RELEASE is None else _place("RELEASE", given.RELEASE)
    registry = _registry(given.REGISTRY, given.PLAIN_HTTP, given.LOGIN, release) if given.command == "up" else None
    return Arguments(given.command, given.folder, cluster, kubeconfig, registry, release)


def _place(variable: str, text: str) -> str:
    """Returns a registry's host with a path in it."""
    address = text.rstrip("/")
    host = address.partition("/")[0]
    # Builders take any other first part for a user of a public registry.
    if not REFERENCE.fullmatch(f"{address}/umbel") or not ("." in host or ":" in host or host == "localhost"):
        remedy = f"write it like {variable}=registry.example.org/fl"
        raise ClusterError(f"{variable}={address}: is not a registry's host and path; {remedy}")
    return address


def _registry(address: str | None, plain_http: str | None, login: str | None, release: str) -> Registry:
    if address is None:
        raise ClusterError(f"KUBECONFIG needs a REGISTRY that the cluster's nodes can pull from: {EXAMPLE}")
    address = _place("REGISTRY", address)
    if plain_http not in (None, "1"):
        raise ClusterError(f"PLAIN_HTTP={plain_http}: write PLAIN_HTTP=1 for a registry without TLS, or leave it out")
    return Registry(address, plain_http == "1", None if login is None else _login(login, registry_of(address)), release)


def _login(text: str, host: str) -> Path:
    """The file becomes a Secret in the cluster, so it may hold no password for any other registry."""
    wanted = f"the file that `buildah login --authfile FILE {host}` writes"
    path = _file("LOGIN", text, wanted)
    try:
        logins = json.loads(path.read_text())["auths"]
        hosts = {name.partition("/")[0] for name, login in logins.items() if login["auth"]}
    except ValueError, LookupError, TypeError, AttributeError:
        hosts = set()
    if hosts != {host}:
        raise ClusterError(f"LOGIN={text}: must have a password for {host}, and for no other registry; name {wanted}")
    return path


def _file(variable: str, text: str, wanted: str) -> Path:
    path = Path(text).expanduser()
    if not path.is_file():
        raise ClusterError(f"{variable}={text}: there is no such file; name {wanted}")
    return path.absolute()
