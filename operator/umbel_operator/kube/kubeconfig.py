"""How to reach an API server, from a kubeconfig or from the pod's service account.

The `kubernetes` package reads the service account, and the certificates, keys and settings of credential plugins in a
kubeconfig. The rest is done here, because version 37 of the package gets it wrong:

- `KubeConfigMerger` takes the last file's current context, where kubectl takes the first one's. It reads no UTF-16,
  which PowerShell writes.
- `KubeConfigLoader` keeps private keys in temporary files until the process ends, and cannot load again if they are
  removed. It goes on without credentials after a plugin has failed, drops a plugin's certificate if there is a token
  too, and keeps the line break at the end of a token file.
- `ExecProvider.run` waits forever for a plugin that hangs or writes much to standard error. If it is cancelled, the
  plugin keeps running.

The package is imported only when it is needed, because that takes half a second.
"""

from __future__ import annotations

import base64
import json
import os
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml

from umbel.common.imports import without_collection
from umbel.errors import UmbelError
from umbel.manifest import document
from umbel.manifest.errors import JobError
from umbel.manifest.text import read_text
from umbel.wire import proxies

# Fields of a kubeconfig that run a program or name another file.
REACHING = ("exec", "auth-provider", "tokenFile", "client-certificate", "client-key", "certificate-authority")
FILES = ("certificate-authority", "client-certificate", "client-key", "tokenFile")  # relative to the kubeconfig
POD_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
EXEC_SECONDS = 60


class AccessError(UmbelError):
    """Raised when a kubeconfig cannot be used. The message is one line that names the file, what is wrong with it, and
    what would be right."""


@dataclass(frozen=True, slots=True)
class Access:
    """The address of a Kubernetes API server, and the credentials for it.

    ``authorities``: PEM, None for the system's. ``certificate``, ``key``: PEM of a client certificate. ``namespace``:
    the default namespace. ``proxy``: URL of the proxy that leads to the server. ``context``: its name in a kubeconfig.
    """

    server: str
    authorities: str | None = None
    token: str | None = None
    certificate: str | None = None
    key: str | None = None
    insecure: bool = False
    namespace: str = "default"
    server_name: str | None = None
    proxy: str | None = None
    context: str | None = field(default=None, compare=False)

    @property
    def without_token(self) -> Access:
        """This access without the token, which is sent with each request. A renewed token needs no new connection."""
        return replace(self, token=None)


def default_kubeconfig() -> tuple[Path, ...]:
    """Returns the files that kubectl would use: those in KUBECONFIG that exist, or the one in the home directory."""
    named = [Path(name).expanduser() for name in os.environ.get("KUBECONFIG", "").split(os.pathsep) if name]
    return tuple(path for path in named if path.exists()) or tuple(named[:1]) or (Path.home() / ".kube/config",)


def in_pod() -> bool:
    return (POD_ACCOUNT / "token").exists()


def pod_account(folder: Path = POD_ACCOUNT) -> Access:
    """Raises AccessError outside a pod, or if the pod has no service account token. The API server is called without a
    proxy, whatever NO_PROXY says, because a proxy leads out of the cluster."""
    from kubernetes.aio.client import Configuration
    from kubernetes.aio.config.config_exception import ConfigException
    from kubernetes.aio.config.incluster_config import InClusterConfigLoader

    found = Configuration()
    try:
        InClusterConfigLoader(str(folder / "token"), str(folder / "ca.crt")).load_and_set(found)
    except ConfigException:
        remedy = "give --context or --kubeconfig"
        raise AccessError(f"no service account: not in a pod, or without a token; {remedy}") from None
    return Access(
        server=found.host,
        authorities=(folder / "ca.crt").read_text(),
        token=found.api_key["BearerToken"].removeprefix("bearer ").strip(),
        namespace=(folder / "namespace").read_text().strip(),
    )


def kubeconfig(paths: Path | Sequence[Path], context: str | None = None, *, foreign: bool = False) -> Access:
    """Returns the access of a context, by default the current one. If several files define an entry, the first one
    counts. ``foreign``: others have written the file, so it must not run programs or name files here. Raises
    AccessError."""
    with without_collection():
        from kubernetes.aio.config.config_exception import ConfigException

    listed = (paths,) if isinstance(paths, Path) else paths
    told = ", ".join(map(str, listed))
    try:
        config = _merged(listed)
        context = context or config.current
        if config.contexts and context not in config.contexts:
            missing = f"context {context!r}" if context else "current context"
            raise AccessError(f"{told}: has no {missing}; choose one of {', '.join(config.contexts)}")
        chosen = config.named("contexts", context)
        cluster = config.named("clusters", chosen["cluster"])
        user = config.named("users", chosen["user"])
        if foreign:
            reaching = next((key for key in REACHING if {**cluster, **user}.get(key)), None)
            if reaching:
                words = "must not run programs or refer to files; ask the hub's administrator for a self-contained one"
                raise AccessError(f"{told}: {reaching}: the hub's kubeconfig {words}")
        server = cluster["server"].rstrip("/")
        return Access(
            server=server,
            authorities=_data(cluster, "certificate-authority"),
            insecure=bool(cluster.get("insecure-skip-tls-verify")),
            namespace=chosen.get("namespace") or "default",
            server_name=cluster.get("tls-server-name"),
            proxy=_proxy(server, cluster.get("proxy-url")),
            context=context,
            **_credentials(user),
        )
    except FileNotFoundError as error:
        otherwise = "" if isinstance(paths, Path) else ", or set KUBECONFIG"  # a named file overrides the variable
        raise AccessError(f"{error.filename}: no such file; name a kubeconfig{otherwise}") from None
    except OSError as error:
        raise AccessError(f"{told}: cannot be read ({error.strerror}); name a kubeconfig") from None
    except JobError as error:
        raise AccessError(str(error)) from None
    except (KeyError, TypeError, ValueError, AttributeError, ConfigException) as error:
        raise AccessError(f"{told}: is not a kubeconfig ({type(error).__name__}: {error}); name a kubeconfig") from None


class _Config:
    """The merged content of all kubeconfig files."""

    def __init__(self) -> None:
        self.current = ""
        self._entries: dict[tuple[str, str], dict[str, Any]] = {}

    def add(self, path: Path) -> None:
        # A kubeconfig with many clusters may be larger than `document.read` allows.
        said = document.parse(str(path), read_text(path), yaml.SafeLoader)
        self.current = self.current or said.get("current-context") or ""
        for group in ("clusters", "users", "contexts"):
            for entry in said.get(group) or ():
                found = dict(entry[group[:-1]] or {})
                files = {name: str(path.parent / found[name]) for name in FILES if found.get(name)}
                self._entries.setdefault((group, entry["name"]), {**found, **files})

    @property
    def contexts(self) -> list[str]:
        return [name for group, name in self._entries if group == "contexts"]

    def named(self, group: str, name: str) -> dict[str, Any]:
        try:
            return self._entries[group, name]
        except KeyError:
            raise ValueError(f"it has no {group[:-1]} {name!r}") from None


def _merged(paths: Iterable[Path]) -> _Config:
    config = _Config()
    for path in paths:
        config.add(path)
    return config


def _proxy(server: str, named: str | None) -> str | None:
    """Raises AccessError if the proxy cannot be used."""
    try:
        return proxies.checked("proxy-url", named, ("http", "https")) if named else usual_proxy(server)
    except proxies.ProxyError as error:
        raise AccessError(str(error)) from None


def usual_proxy(server: str) -> str | None:
    """Returns the proxy that the environment names for the server. Raises AccessError if it cannot be used."""
    parts = urlsplit(server)
    try:
        return proxies.proxy_for(parts.hostname or "", parts.port or 443)
    except proxies.ProxyError as error:
        raise AccessError(str(error)) from None


def _data(entry: Mapping[str, Any], name: str) -> str | None:
    """Returns the PEM that the entry holds, or whose file it names."""
    from kubernetes.aio.config.kube_config import FileOrData

    encoded = FileOrData({key: value for key, value in entry.items() if value}, name).as_data()
    return None if encoded is None else base64.b64decode(encoded).decode()


def _credentials(user: Mapping[str, Any]) -> dict[str, str | None]:
    """Returns token and certificate by their names in `Access`."""
    found = {"certificate": _data(user, "client-certificate"), "key": _data(user, "client-key")}
    if user.get("tokenFile"):
        return {**found, "token": Path(user["tokenFile"]).read_text().strip()}
    if user.get("exec"):
        return {**found, **_from_plugin(user["exec"])}
    return {**found, "token": str(user["token"]) if user.get("token") else None}


def _from_plugin(plugin: Mapping[str, Any]) -> dict[str, str | None]:
    """Runs a cloud's credential plugin, which prints a token, a client certificate, or both."""
    from kubernetes.aio.config.exec_provider import ExecProvider
    from kubernetes.aio.config.kube_config import ConfigNode

    provider = ExecProvider(ConfigNode("exec", plugin))
    command = provider.args
    info = {"apiVersion": provider.api_version, "kind": "ExecCredential", "spec": {"interactive": False}}
    try:
        done = subprocess.run(
            command,
            env={**provider.env, "KUBERNETES_EXEC_INFO": json.dumps(info)},
            capture_output=True,
            timeout=EXEC_SECONDS,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        said = (getattr(error, "stderr", None) or b"").decode(errors="replace").strip()[-300:]
        raise ValueError(f"the credential plugin {command[0]} failed: {said or error}") from None
    status = json.loads(done.stdout)["status"]
    names = {"token": "token", "certificate": "clientCertificateData", "key": "clientKeyData"}
    found = {own: str(status[name]) for own, name in names.items() if status.get(name)}
    if "token" not in found and not {"certificate", "key"} <= found.keys():
        raise ValueError(f"the credential plugin {command[0]} gave neither a token nor a certificate with its key")
    return dict(found)
