"""Decides whether the FederatedClients that the API server refuses hold up the whole job. Pure."""

from umbel_operator.api import names
from umbel_operator.hub.planning.needed_silos import counting, needed
from umbel_operator.hub.planning.view import JobView


def explain_refused_clients(view: JobView) -> str:
    """Returns the first refusal if the other silos are too few for a round, and otherwise "".

    A job that can train without these silos reports them only in SilosReady.
    """
    failures = view.observed.write_failures
    if not failures:
        return ""
    silos = [silo.participant.name for silo in counting(view.job, view.silos) if silo.present]
    found = (failures.get(("FederatedClient", names.silo_namespace(silo), view.client(silo))) for silo in silos)
    refusals = [failure.refusal for failure in found if failure is not None and failure.refusal]
    has_quorum = len(silos) - len(refusals) >= needed(view.obj, view.job, view.observed)
    return refusals[0] if refusals and not has_quorum else ""
