"""Finds the newest final model of each job name, which `umbel agent prune` keeps. Pure.

A silo's copy is the only one with its private parameters, so the hub's copy cannot replace it.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from umbel.manifest.fields.app import STOCK_APP
from umbel_operator.agent.audit import entries
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.values.client_records import Owner

KEEP_NEWEST = "newest model (--include-newest)"


@dataclass(frozen=True, slots=True)
class ModelCandidate:
    """The state of a job that may hold a final model.

    Attributes:
        deleted_at: The Unix time of the job's deletion, or None if the job exists.
        hub: Tells apart the hubs whose agents share a namespace.
        has_model_file: Whether a model was seen in the state. The content of a volume is not known.
    """

    owner: Owner
    deleted_at: float | None
    hub: str = ""
    has_model_file: bool = False


def find_newest_models(candidates: Iterable[ModelCandidate], recorded: Sequence[Entry]) -> set[str]:
    """Returns the uids of the jobs whose state has to stay.

    The audit record says which jobs have left a final model. It misses one if the agent was down when the job ended.
    Such a doubtful state replaces no certain one, and stays unless a newer state is known to have a model. Nor does the
    model of a job that trained nothing in this silo replace one that was trained here.
    """
    ends = [entry for entry in recorded if entry["audit"] == entries.ENDED and entry["final_round"] is not None]
    final = {end["uid"] for end in ends}
    trained = {end["uid"] for end in ends if end["final_round"] and end["rounds_sent"] != "none"}
    analyses = {entry.get("uid") for entry in recorded if entry.get("client") == STOCK_APP["client"]}
    by_name = defaultdict(list)
    for candidate in candidates:
        owner = candidate.owner
        if owner.job_uid in final or (candidate.deleted_at is not None and owner.job_uid not in analyses):
            by_name[candidate.hub, owner.job_namespace, owner.job].append(candidate)
    newest: set[str] = set()
    for group in by_name.values():
        times = {one.owner.job_uid: math.inf if one.deleted_at is None else one.deleted_at for one in group}
        doubtful = times.keys() - final
        seen = {one.owner.job_uid for one in group if one.has_model_file} & doubtful
        replaced_until = max((times[uid] for uid in times.keys() & (trained | seen)), default=-math.inf)
        newest.update(uid for uid in doubtful if times[uid] >= replaced_until)
        for uids in (times.keys() & final, times.keys() & trained):
            latest = max((times[uid] for uid in uids), default=None)
            newest.update(uid for uid in uids if times[uid] == latest)
    return newest
