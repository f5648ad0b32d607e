"""Runs the credential plugin that a kubeconfig names under ``exec``, and lets it talk to the user as kubectl does."""

import json
import subprocess
import sys
import time
from collections.abc import Mapping
from typing import Any

EXEC_SECONDS = 60.0
PROMPT_SECONDS = 600.0  # for a plugin that has written something, since it may wait for a login in a browser
RELAY_SECONDS = 0.1
FIELDS = {"token": "token", "certificate": "clientCertificateData", "key": "clientKeyData"}  # as in `Access`


class PluginError(Exception):
    """A plugin has given no credentials."""


def run_plugin(plugin: Mapping[str, Any], cluster: Mapping[str, Any]) -> dict[str, str | None]:
    """Runs a credential plugin, and returns a token, a client certificate with its key, or both.

    Args:
        cluster: Details of the API server, which the plugin receives if it asks for them.

    Raises:
        PluginError: The plugin fails, times out or returns no credentials.
    """
    from kubernetes.aio.config.exec_provider import ExecProvider
    from kubernetes.aio.config.kube_config import ConfigNode

    provider = ExecProvider(ConfigNode("exec", plugin))
    subject = f"the credential plugin {provider.args[0]}"
    interactive = plugin.get("interactiveMode") != "Never" and sys.stdin is not None and sys.stdin.isatty()
    spec = {"interactive": interactive, **({"cluster": cluster} if plugin.get("provideClusterInfo") else {})}
    request = {"apiVersion": provider.api_version, "kind": "ExecCredential", "spec": spec}
    try:
        with subprocess.Popen(
            provider.args,
            env={**provider.env, "KUBERNETES_EXEC_INFO": json.dumps(request)},
            stdin=None if interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=None if interactive else subprocess.PIPE,
        ) as process:
            try:
                output, prompts = (
                    process.communicate(timeout=PROMPT_SECONDS) if interactive else _relay_prompts(process)
                )
            finally:
                process.kill()
    except subprocess.TimeoutExpired:
        raise PluginError(f"{subject} timed out; log in with kubectl, and try again") from None
    except OSError as error:
        remedy = " ".join(str(plugin.get("installHint") or "install it").split())
        raise PluginError(f"{subject} failed: {error.strerror}; {remedy}") from None
    if process.returncode:
        last_words = (prompts or b"").decode(errors="replace").strip()[-300:]
        raise PluginError(f"{subject} failed: {last_words or f'it ended with status {process.returncode}'}")
    status = json.loads(output)["status"]
    credentials: dict[str, str | None] = {name: str(status[key]) for name, key in FIELDS.items() if status.get(key)}
    if "token" not in credentials and not {"certificate", "key"} <= credentials.keys():
        raise PluginError(f"{subject} returned neither a token nor a certificate with its key")
    return credentials


def _relay_prompts(process: subprocess.Popen[bytes]) -> tuple[bytes, bytes]:
    """Returns the plugin's standard output and error. While it runs, the latter goes to `sys.stderr`, which a notebook
    shows too. Raises TimeoutExpired."""
    began = time.monotonic()
    relayed = 0
    while True:
        try:
            output, prompts = process.communicate(timeout=RELAY_SECONDS)
        except subprocess.TimeoutExpired as running:
            prompts = running.stderr or b""  # all that it has written so far
            _show_prompt(prompts[relayed:])
            relayed = max(relayed, len(prompts))
            if time.monotonic() > began + (PROMPT_SECONDS if relayed else EXEC_SECONDS):
                raise
        else:
            if not process.returncode:  # a failure's last words are in the error
                _show_prompt(prompts[relayed:])
            return output, prompts


def _show_prompt(prompt: bytes) -> None:
    print(prompt.decode(errors="replace"), end="", file=sys.stderr, flush=True)
