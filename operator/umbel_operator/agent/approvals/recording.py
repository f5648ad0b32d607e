"""Writes the administrator's decisions into the audit record, for the agent and for `umbel agent uninstall`."""

from collections.abc import Iterable

from umbel_operator.agent.audit import entries
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.storage.approvals import Documents
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.values.answers import read_answers, recorded_fields
from umbel_operator.agent.values.request import read_requests
from umbel_operator.agent.values.unrecorded import SiloDecision, read_decisions


async def record_decisions(documents: Documents, record: AuditRecord) -> list[SiloDecision]:
    """Returns those that could not be written."""
    await record.saved()  # which also reads the record, the first time
    missing = find_unrecorded(documents, record.stored())
    record.note(*map(entries.of_decision, missing))
    return [] if await record.saved() else missing


def find_unrecorded(documents: Documents, recorded: Iterable[Entry]) -> list[SiloDecision]:
    """Returns the decisions that the record lacks. The commands of releases up to 0.7.0 have left only an answer."""
    recorded = list(recorded)
    waiting = read_decisions(documents.unrecorded)
    bare = _find_bare_answers(documents, [*recorded, *map(entries.of_decision, waiting)])
    subjects = {entries.subject_of(entry) for entry in recorded}
    return [one for one in (*bare, *waiting) if entries.subject_of(entries.of_decision(one)) not in subjects]


def _find_bare_answers(documents: Documents, known: Iterable[Entry]) -> list[SiloDecision]:
    """Returns a decision for each answer that none of the ``known`` entries has."""
    try:
        answers = read_answers(documents.answers)
        requests = read_requests(documents.requests)
    except ValueError:  # such answers approve nothing, which the agent logs
        return []
    known_answers = [(entry.get("name"), entry.get("answer")) for entry in known]
    bare = (name for name, answer in answers.items() if (name, recorded_fields(answer)) not in known_answers)
    return [SiloDecision.of(name, answers[name], requests.get(name)) for name in bare]
