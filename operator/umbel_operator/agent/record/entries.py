"""What the entries of the audit record say about jobs and ledgers. Pure.

Each entry has a subject, such as one client or one debit. It is stored only if it differs from the last entry about
that subject, so that neither a reconcile nor a restart repeats anything.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict

from umbel_operator.agent.approvals.answers import ApprovalAnswer
from umbel_operator.agent.approvals.request import ApprovalRequest
from umbel_operator.agent.policy import Decision
from umbel_operator.agent.privacy.ledger import Debit, Grants, Ledger
from umbel_operator.agent.privacy.settings import PrivacyMinimum
from umbel_operator.agent.record.chain import Entry

ALLOWED, REFUSED, GONE, ENDED, OPENED, DEBITED = "allowed", "refused", "gone", "ended", "opened", "debited"
STOPPED = "stopped"
UNKNOWN = "unknown"
LONGEST_TERMS = 64_000  # characters; longer terms are recorded by their digest alone, so that an entry fits a Secret

Subject = tuple[object, ...]


def subject_of(entry: Entry) -> Subject:
    if entry["audit"] in (ALLOWED, REFUSED, GONE):
        return "client", entry.get("name")
    return entry["audit"], *(entry.get(name) for name in ("name", "uid", "ledger", "key"))


def decided(
    request: ApprovalRequest, decision: Decision, answer: ApprovalAnswer | None, privacy: PrivacyMinimum | None = None
) -> Entry:
    """The submitter is the hub's claim, which the silo cannot check. ``privacy``: the site's policy, two settings of
    which the client follows beside the job's terms."""
    event = ALLOWED if decision.allowed else REFUSED
    entry: Entry = {"audit": event, "reason": decision.reason, "detail": decision.detail}
    asked = {name: value for name, value in request.stored().items() if name not in ("submitter", "terms")}
    entry |= {**asked, "fingerprint": request.fingerprint, "submitter_claimed_by_hub": request.submitter or UNKNOWN}
    if request.terms:
        entry["terms_digest"] = hashlib.sha256(request.terms.encode()).hexdigest()
        entry |= {"terms": request.terms} if len(request.terms) <= LONGEST_TERMS else {}
        if privacy is not None:
            entry |= {"declared_loss": privacy.declared_loss, "allow_old_encoding": privacy.allow_old_encoding}
    return entry if answer is None else {**entry, "answer": asdict(answer)}


def ended(request: ApprovalRequest, final_round: int | None, rounds_sent: str | None) -> Entry:
    """``rounds_sent``: see `ManagedClient.rounds_sent`."""
    job = {name: getattr(request, name) for name in ("name", "namespace", "job", "uid", "dataset")}
    rounds = UNKNOWN if rounds_sent is None else rounds_sent or "none"
    return {"audit": ENDED, **job, "final_round": final_round, "rounds_sent": rounds}


def stopped(name: str, rounds_by_job: Mapping[str, str]) -> Iterator[Entry]:
    """``name``: that of the FederatedClient. ``rounds_by_job``: see `ManagedClient.rounds_until_stopped`."""
    for uid, rounds in rounds_by_job.items():
        yield {"audit": STOPPED, "name": name, "uid": uid, "rounds_sent": rounds or "none"}


def of_ledgers(grants: Grants) -> Iterator[Entry]:
    """Yields entries from which `recorded_ledgers` makes the same ledgers again."""
    for name, ledger in grants.ledgers.items():
        yield {"audit": OPENED, "ledger": name, "order": ledger.order}
        for key, debit in ledger.debits.items():
            yield {"audit": DEBITED, "ledger": name, "order": ledger.order, "key": key, "debit": debit.model_dump()}


def recorded_ledgers(entries: Iterable[Entry]) -> dict[str, Ledger]:
    """Costs at different orders cannot be added, so a ledger that was opened again at another order starts there."""
    ledgers: dict[str, Ledger] = {}
    for entry in entries:
        if entry["audit"] not in (OPENED, DEBITED):
            continue
        name = entry["ledger"]
        if name not in ledgers or ledgers[name].order != entry["order"]:
            ledgers[name] = Ledger(order=entry["order"])
        if entry["audit"] == DEBITED:
            ledgers[name].debits[entry["key"]] = Debit.model_validate(entry["debit"])
    return ledgers


def completed(grants: Grants, entries: Iterable[Entry]) -> Grants:
    """Adds the recorded debits that a ledger lacks, as after it was restored from an older backup."""
    for name, recorded in recorded_ledgers(entries).items():
        if (ledger := grants.ledgers.get(name)) is not None and ledger.order == recorded.order:
            grants = grants.with_ledger(name, Ledger(order=ledger.order, debits=recorded.debits | ledger.debits))
    return grants
