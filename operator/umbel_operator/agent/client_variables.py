"""The environment variables by which the agent tells a client about its job, in every backend. Pure.

They are no options, because the `umbel` of an older image would refuse an option that it does not know.
"""

from __future__ import annotations

from umbel.common import table_variable
from umbel.common.continuing import JOB_VARIABLE, STATE_VARIABLE
from umbel_operator.agent.federatedclient import FederatedClient
from umbel_operator.agent.resources import effective
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.digest import digest
from umbel_operator.quantity import parse


def of_job(client: FederatedClient, site: SiteFile) -> dict[str, str]:
    """Returns the variables that describe the job. A client runs the client-side logic of a custom algorithm only if it
    is named here. No code reads the digest: its purpose is to restart the client when the job's terms or the silo's
    privacy settings change."""
    found = {"UMBEL_ALGORITHM": client.algorithm} if client.algorithm else {}
    if table := site.datasets[client.dataset].table:
        # What is on offer binds only analyses and programs, which get it with their terms.
        reading = table.model_dump(
            mode="json", by_alias=True, exclude_defaults=True, exclude={"columns", "allow_trees"}
        )
        found |= table_variable.encode(reading)
    if client.terms:
        own = site.datasets[client.dataset].model_dump(mode="json", include={"budget", "table"}, exclude_none=True)
        privacy = site.policy.privacy
        if privacy.declared_loss:  # only then, so that an upgrade restarts no client
            own["declared_loss"] = True
        found["UMBEL_TERMS_DIGEST"] = digest([client.terms, own, dict(privacy.pins or {})])
        if privacy.allow_old_encoding:
            found["UMBEL_ALLOW_OLD_ENCODING"] = "1"
    return found


def earlier_state(client: FederatedClient, folder: object) -> dict[str, str]:
    """``folder``: the state of the job that this one continues, as the client sees it; None if the silo has none."""
    if client.continues is None or folder is None:
        return {}
    return {STATE_VARIABLE: str(folder), JOB_VARIABLE: client.continues.uid}


def gpu(client: FederatedClient, site: SiteFile) -> dict[str, str]:
    """Returns the variable that makes a client check whether it sees a GPU."""
    limits = effective(client, site.pods)["limits"]
    requested = any(name.startswith(("nvidia.com/gpu", "nvidia.com/mig")) and parse(n) for name, n in limits.items())
    return {"UMBEL_GPU_REQUESTED": "1"} if requested else {}
