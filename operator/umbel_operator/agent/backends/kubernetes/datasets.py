"""What a client's pod gets for its dataset, and whether the Secrets for it exist."""

from collections.abc import Iterator, Mapping
from typing import Any

from umbel_operator.agent.settings.site_datasets import DATA, SiteDataset, path_in_container

Object = dict[str, Any]


def volumes(dataset: SiteDataset) -> Iterator[Object]:
    """Yields one volume for each claim, because a pod that lists a claim twice does not start."""
    for claim in dataset.claims:
        read_only = all(one.read_only for one in dataset.volumes if one.volume_claim == claim)
        yield {"name": _name(dataset, claim), "persistentVolumeClaim": {"claimName": claim, "readOnly": read_only}}
    for number, volume in enumerate(dataset.volumes):
        if volume.secret is not None:
            yield {"name": f"secret-{number}", "secret": {"secretName": volume.secret, "defaultMode": 0o440}}


def data_path(dataset: SiteDataset) -> str | None:
    """Returns `ctx.dataset.path`."""
    return None if dataset.volume_claim is None else path_in_container(dataset.sub_path or "")


def mounts(dataset: SiteDataset) -> Iterator[Object]:
    path = data_path(dataset)
    if path is not None:
        for place in dict.fromkeys((DATA, path)):
            yield _mount("data", place, dataset.sub_path, read_only=True)
    for number, volume in enumerate(dataset.volumes):
        name = _name(dataset, volume.volume_claim) if volume.volume_claim else f"secret-{number}"
        yield _mount(name, volume.mount_path, volume.sub_path, read_only=volume.read_only)


def environment(dataset: SiteDataset, plain: Mapping[str, str]) -> list[Object]:
    """Returns a container's `env`.

    Args:
        plain: The variables into which the dataset's variables are merged.
    """
    sources: dict[str, Object] = {name: {"value": value} for name, value in {**plain, **dataset.env}.items()}
    for one in dataset.secret_env:
        sources[one.name] = {"valueFrom": {"secretKeyRef": {"name": one.secret, "key": one.key or one.name}}}
    return [{"name": name, **source} for name, source in sources.items()]


def secrets(dataset: SiteDataset) -> dict[str, set[str]]:
    """Returns the keys that are needed, by the name of their Secret."""
    keys_by_secret: dict[str, set[str]] = {}
    wanted = [(one.secret, one.sub_path) for one in dataset.volumes]
    wanted += [(one.secret, one.key or one.name) for one in dataset.secret_env]
    for name, key in wanted:
        if name is not None:
            keys_by_secret.setdefault(name, set()).update([key] if key else ())
    return keys_by_secret


def secret_fault(name: str, namespace: str, keys: set[str], secret: Object | None) -> str:
    """Returns what is wrong with a Secret, for the silo's administrator; "" if nothing is."""
    if secret is None:
        return f"Secret {name} not found in namespace {namespace}; create it, or correct the site file"
    missing = ", ".join(sorted(keys - (secret.get("data") or {}).keys()))
    if missing:
        return f"Secret {name} in namespace {namespace} has no key {missing}; add it, or correct the site file"
    return ""


def _name(dataset: SiteDataset, claim: str) -> str:
    return "data" if claim == dataset.volume_claim else f"claim-{dataset.claims.index(claim)}"


def _mount(name: str, path: str, sub_path: str | None, *, read_only: bool) -> Object:
    return {"name": name, "mountPath": path, "readOnly": read_only, **({"subPath": sub_path} if sub_path else {})}
