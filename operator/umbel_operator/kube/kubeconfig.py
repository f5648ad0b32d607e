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

import base64
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

from umbel.common.files import exists
from umbel.common.imports import without_collection
from umbel.errors import UmbelError
from umbel.manifest import document
from umbel.manifest.errors import JobError
from umbel.manifest.yaml_io import KubeconfigLoader
from umbel.wire import proxies
from umbel_operator.kube.credential_plugin import PluginError, run_plugin

# Fields of a kubeconfig that run a program or name another file.
REACHING = ("exec", "auth-provider", "tokenFile", "client-certificate", "client-key", "certificate-authority")
FILES = ("certificate-authority", "client-certificate", "client-key", "tokenFile")  # relative to the kubeconfig
POD_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


class AccessError(UmbelError):
    """Raised when a kubeconfig cannot be used. The message is one line that names the file, what is wrong with it, and
    what would be right."""


class _UnusableUser(Exception):
    """Umbel cannot call the API server as the user that kubectl would be."""


@dataclass(frozen=True, slots=True)
class Access:
    """The address of a Kubernetes API server, and the credentials for it.

    Attributes:
        authorities: The trusted CA certificates as PEM, or None for the system's CAs.
        certificate: The client certificate as PEM.
        key: The client certificate's key as PEM.
        namespace: The default namespace.
        proxy: The URL of the proxy that leads to the server.
        context: The name of the kubeconfig context.
        impersonation: The headers that make each request on behalf of another user.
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
    impersonation: tuple[tuple[str, str], ...] = ()

    @property
    def without_token(self) -> Access:
        """This access without the token, which is sent with each request. A renewed token needs no new connection."""
        return replace(self, token=None)


def default_kubeconfig() -> tuple[Path, ...]:
    """Returns the files that kubectl would use: those in KUBECONFIG that exist, or the one in the home directory."""
    named = [Path(name).expanduser() for name in os.environ.get("KUBECONFIG", "").split(os.pathsep) if name]
    return tuple(path for path in named if may_exist(path)) or tuple(named[:1]) or (Path.home() / ".kube/config",)


def may_exist(path: Path) -> bool:
    """A kubeconfig that cannot be reached counts, since the next one may point to another cluster."""
    try:
        return exists(path)
    except OSError:
        return True


def in_pod() -> bool:
    return (POD_ACCOUNT / "token").exists()


def pod_account(folder: Path = POD_ACCOUNT) -> Access:
    """Returns the API server's address and the credentials of the pod's service account.

    The API server is called without a proxy, whatever NO_PROXY says, because a proxy leads out of the cluster.

    Raises:
        AccessError: This process is not in a pod, or the pod has no service account token.
    """
    from kubernetes.aio.client import Configuration
    from kubernetes.aio.config.config_exception import ConfigException
    from kubernetes.aio.config.incluster_config import InClusterConfigLoader

    configuration = Configuration()
    try:
        InClusterConfigLoader(str(folder / "token"), str(folder / "ca.crt")).load_and_set(configuration)
    except ConfigException:
        remedy = "specify --context or --kubeconfig"
        raise AccessError(f"no service account: not in a pod, or without a token; {remedy}") from None
    return Access(
        server=configuration.host,
        authorities=(folder / "ca.crt").read_text(),
        token=configuration.api_key["BearerToken"].removeprefix("bearer ").strip(),
        namespace=(folder / "namespace").read_text().strip(),
    )


def kubeconfig(paths: Path | Sequence[Path], context: str | None = None, *, foreign: bool = False) -> Access:
    """Returns the server address and credentials of a kubeconfig context, by default the current context.

    Args:
        paths: The kubeconfig files. If several define the same entry, the first wins.
        foreign: Whether the file is untrusted, and so must not run programs or refer to local files.

    Raises:
        AccessError: The kubeconfig cannot be read or used.
    """
    with without_collection():
        from kubernetes.aio.config.config_exception import ConfigException

    listed = (paths,) if isinstance(paths, Path) else paths
    file_names = ", ".join(map(str, listed))
    advice = "specify a kubeconfig" + ("" if isinstance(paths, Path) else ", or set KUBECONFIG")  # a named file wins
    try:
        config = _merge_files(listed, advice)
        context = context or config.current
        if config.contexts and context not in config.contexts:
            missing = f"context {context!r}" if context else "current context"
            raise AccessError(f"{file_names}: has no {missing}; choose one of {', '.join(map(repr, config.contexts))}")
        chosen = config.named("contexts", context)
        cluster = config.named("clusters", chosen["cluster"])
        user = config.named("users", chosen["user"])
        if foreign:
            forbidden_key = next((key for key in REACHING if {**cluster, **user}.get(key)), None)
            if forbidden_key:
                rule = (
                    "must not run programs or refer to files; ask the hub's administrator for a self-contained "
                    "kubeconfig"
                )
                raise AccessError(f"{file_names}: {forbidden_key}: the hub's kubeconfig {rule}")
        server = cluster["server"].rstrip("/")
        return Access(
            server=server,
            authorities=_read_pem(cluster, "certificate-authority"),
            insecure=bool(cluster.get("insecure-skip-tls-verify")),
            namespace=chosen.get("namespace") or "default",
            server_name=cluster.get("tls-server-name"),
            proxy=_choose_proxy(server, cluster.get("proxy-url")),
            context=context,
            impersonation=_impersonation_headers(user),
            **_credentials(user, cluster),
        )
    except (PluginError, _UnusableUser) as error:
        raise AccessError(f"{file_names}: {error}") from None
    except FileNotFoundError as error:
        raise AccessError(f"{error.filename}: no such file; {advice}") from None
    except OSError as error:
        raise AccessError(f"{file_names}: cannot be read ({error.strerror}); specify a kubeconfig") from None
    except JobError as error:
        raise AccessError(str(error)) from None
    except (KeyError, TypeError, ValueError, AttributeError, ConfigException) as error:
        raise AccessError(
            f"{file_names}: not a valid kubeconfig ({type(error).__name__}: {error}); specify a kubeconfig"
        ) from None


class _Config:
    """The merged content of all kubeconfig files."""

    def __init__(self) -> None:
        self.current = ""
        self._entries: dict[tuple[str, str], dict[str, Any]] = {}

    def add(self, path: Path, parsed: Any) -> None:
        self.current = self.current or parsed.get("current-context") or ""
        for group in ("clusters", "users", "contexts"):
            for entry in parsed.get(group) or ():
                fields = dict(entry[group[:-1]] or {})
                files = {name: str(path.parent / fields[name]) for name in FILES if fields.get(name)}
                command = (fields.get("exec") or {}).get("command") or ""
                if os.sep in command and (path.parent / command).exists():  # kubectl looks beside the kubeconfig
                    fields["exec"] = {**fields["exec"], "command": str(path.absolute().parent / command)}
                self._entries.setdefault((group, entry["name"]), {**fields, **files})

    @property
    def contexts(self) -> list[str]:
        return [name for group, name in self._entries if group == "contexts"]

    def named(self, group: str, name: str) -> dict[str, Any]:
        try:
            return self._entries[group, name]
        except KeyError:
            raise ValueError(f"it has no {group[:-1]} {name!r}") from None


def _merge_files(paths: Iterable[Path], advice: str) -> _Config:
    config = _Config()
    for path in paths:
        config.add(path, document.read(path, advice, KubeconfigLoader))
    return config


def _choose_proxy(server: str, named: str | None) -> str | None:
    """Returns the kubeconfig's ``proxy-url`` if set, and otherwise the environment's proxy for this server.

    Raises:
        AccessError: The proxy cannot be used.
    """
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


def _read_pem(entry: Mapping[str, Any], name: str) -> str | None:
    """Returns the PEM that the entry holds, or whose file it names."""
    from kubernetes.aio.config.kube_config import FileOrData

    encoded = FileOrData({key: value for key, value in entry.items() if value}, name).as_data()
    return None if encoded is None else base64.b64decode(encoded).decode()


def _credentials(user: Mapping[str, Any], cluster: Mapping[str, Any]) -> dict[str, str | None]:
    """Returns token and certificate by their names in `Access`. As for kubectl, written ones come before a plugin."""
    token = Path(user["tokenFile"]).read_text().strip() if user.get("tokenFile") else str(user.get("token") or "")
    certificate = _read_pem(user, "client-certificate")
    key = _read_pem(user, "client-key")
    if token or (certificate and key):
        return {"token": token or None, "certificate": certificate, "key": key}
    if user.get("exec"):
        return run_plugin(user["exec"], _describe_cluster(cluster))
    if user.get("auth-provider"):
        return {"token": _id_token(user["auth-provider"])}
    if user.get("username") or user.get("password"):
        raise _UnusableUser(
            "username: password authentication is not supported; use a token, a certificate or a plugin under exec"
        )
    return {"certificate": certificate, "key": key}


def _id_token(provider: Mapping[str, Any]) -> str:
    """Returns the ID token of an OIDC auth provider.

    Umbel does not refresh the token: that would use up the refresh token, which kubectl keeps in the same file.
    """
    if provider.get("name") != "oidc":
        raise _UnusableUser(f"auth-provider: {provider.get('name')} is not supported; use its plugin under exec")
    token = (provider.get("config") or {}).get("id-token")
    if not token:
        raise _UnusableUser("auth-provider: has no id-token; run a kubectl command, which fetches one")
    return str(token)


def _describe_cluster(cluster: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the cluster as an ExecCredential has it."""
    extensions = {entry["name"]: entry.get("extension") for entry in cluster.get("extensions") or ()}
    fields = {
        name: cluster.get(name) for name in ("server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url")
    }
    fields["certificate-authority-data"] = base64.b64encode(
        (_read_pem(cluster, "certificate-authority") or "").encode()
    ).decode()
    fields["config"] = extensions.get("client.authentication.k8s.io/exec")
    return {name: value for name, value in fields.items() if value}


def _impersonation_headers(user: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    lists = {"Group": user.get("as-groups") or []}
    lists |= {f"Extra-{quote(key, safe='')}": values for key, values in (user.get("as-user-extra") or {}).items()}
    if not all(isinstance(values, list) for values in lists.values()):
        raise _UnusableUser("as-groups and each entry of as-user-extra must be lists; write them as [NAME]")
    headers = [(name, user[key]) for name, key in (("User", "as"), ("Uid", "as-uid")) if user.get(key)]
    headers += [(name, value) for name, values in lists.items() for value in values]
    if headers and not user.get("as"):
        raise _UnusableUser("as: is required by as-uid, as-groups and as-user-extra; set it to the username")
    if not all(str(value).isprintable() for _, value in headers):
        raise _UnusableUser("as: a name has a line break or a control character; remove it")
    return tuple((f"Impersonate-{name}", str(value)) for name, value in headers)
