"""Removes from a manifest what must not travel with a model: secrets, and the settings of single silos. Pure."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from umbel.job import FederatedJob

OMITTED = "(omitted)"
# These say where the job ran and where its results went. They have no effect on the model.
HUB_FIELDS = ("server", "tracking", "suspend", "approvalWaitSeconds", "ttlSecondsAfterFinished", "managedBy")
SILO_MAY_KNOW = ("app", "seed", "metrics", "privacy", "compression")

_SECRET_NAME = re.compile(
    r"(?i)(token|passw(or)?d|passphrase|secret|credentials?|authorization|(api|access|secret|private)[-_.]?key)$"
)
_URL = re.compile(r"[a-zA-Z][\w+.-]*://\S+")
# The user with a password that has a slash, which a port and a path are not; any other user; the query.
_URL_SECRETS = re.compile(r"(?<=://)[^/\s:@?\[]*:(?!\d+[/?])[^\s@]*/\S*@|(?<=://)[^/\s]*@|\?\S*")


def redact_manifest(job: FederatedJob) -> dict[str, Any]:
    """Returns the manifest for those who may read the job's status."""
    spec = job.spec.model_dump(mode="json", by_alias=True, exclude_none=True)
    for name in HUB_FIELDS:
        spec.pop(name, None)
    for name in ("output", "credentialsSecret", "retain"):
        spec["model"].pop(name, None)
    if spec["strategy"].get("weights"):
        spec["strategy"]["weights"] = OMITTED
    # Only the table of silos names them, and a dataset's name may be its silo's. Sorting hides which entry is whose.
    entries = (
        {"role": silo.role or "Train", **({"config": OMITTED} if silo.config else {})} for silo in job.spec.silos
    )
    spec["silos"] = sorted(entries, key=lambda entry: list(entry.values()))
    spec["app"]["args"] = _redact_arguments(spec["app"].get("args", ()))
    metadata = {"name": job.metadata.name, "namespace": job.metadata.namespace}
    return {"apiVersion": job.api_version, "kind": job.kind, "metadata": metadata, "spec": redact_values(spec)}


def narrow_to_silo(manifest: Mapping[str, Any], config: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the part of a redacted manifest that a silo may know.

    Args:
        config: The configuration that this silo's code receives.
    """
    spec = {name: value for name, value in manifest["spec"].items() if name in SILO_MAY_KNOW}
    spec["app"] = {**spec["app"], "config": redact_values(config)}
    spec["model"] = {"localParameters": manifest["spec"]["model"]["localParameters"]}
    spec["strategy"] = {name: value for name, value in manifest["spec"]["strategy"].items() if name != "weights"}
    return {**manifest, "spec": spec}


def redact_values(value: Any, name: str = "") -> Any:
    """Omits each text whose key ends like the name of a secret, and the user, password and query of each URL."""
    if isinstance(value, Mapping):
        is_secret = bool(_SECRET_NAME.search(name))
        return {key: redact_values(inner, name if is_secret else key) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return [redact_values(inner, name) for inner in value]
    if not isinstance(value, str):
        return value
    if _SECRET_NAME.search(name):
        return OMITTED
    return _URL.sub(lambda url: _URL_SECRETS.sub("", url[0]), value)


def _redact_arguments(arguments: Sequence[str]) -> list[str]:
    """Omits the values of options like ``--token VALUE`` and ``token=VALUE``."""
    redacted = []
    follows_secret_option = False
    for argument in arguments:
        name, equals, _ = argument.partition("=")
        is_secret = bool(_SECRET_NAME.search(name))
        if follows_secret_option and not argument.startswith("--"):
            redacted.append(OMITTED)
        elif is_secret and equals:
            redacted.append(f"{name}={OMITTED}")
        else:
            redacted.append(argument)
        follows_secret_option = is_secret and not equals and argument.startswith("-")
    return redacted
