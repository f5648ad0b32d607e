"""Proves that mypy rejects a misspelled status field. `make lint` checks this file, and nothing runs it.

Strict mode reports a ``type: ignore`` that hides no error. So each line fails if mypy starts to accept it.
"""

from dataclasses import replace

from umbel_operator.api.client_status import read_client_status
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.api.silo_status import read_silo_status
from umbel_operator.api.stored_status import read_status
from umbel_operator.hub.planning.view import JobView


def misspell_fields(obj: dict[str, object], view: JobView) -> list[object]:
    status = read_status(obj)
    return [
        status.round.numbr,  # type: ignore[attr-defined]
        status.silos.rows[0].catgory,  # type: ignore[attr-defined]
        status.history[-1].members.timedOut,  # type: ignore[attr-defined]
        status.condition("Failed").mesage,  # type: ignore[attr-defined]
        FederatedJobStatus(completed_time=""),  # type: ignore[call-arg]
        replace(status, end_warning=()),  # type: ignore[call-arg]
        read_client_status(obj).final_modle,  # type: ignore[attr-defined]
        read_silo_status(obj).agent_verison,  # type: ignore[attr-defined]
        view.observed.server.reported.conected,  # type: ignore[attr-defined]
    ]
