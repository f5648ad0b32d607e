"""Umbel's control plane: the operator of a hub, the agents of its silos, and their commands.

Start with `hub` or `agent`.
"""

from umbel.moved import MOVED

# The import paths of earlier releases.
_MOVED = {
    # Moved after 0.4.0.
    **{name: f"kube.{name}" for name in ("api_errors", "connection", "exec")},
    "access": "kube.kubeconfig",
    "agent.outlet.relay": "agent.outlet.forwarding",
    "agent.places": "agent.loop.worker",
    "cli.removal": "cli.silo",
    "cli.revocation": "cli.invitations",
    "hub.planning.pinned_keys": "hub.planning.reconcile",
    "hub.planning.quorum": "hub.planning.needed_silos",
    "hub.planning.running_spec": "hub.planning.reconcile",
    # Moved after 0.5.0.
    "agent.backends.slurm.settings": "agent.settings.slurm",
    "agent.privacy.settings": "agent.settings.privacy",
    "agent.record": "agent.audit",
    "agent.summary": "agent.approval_page",
    "hub.planning.observed": "hub.observed",
    "hub.planning.timing": "hub.planning.requeue_intervals",
    "kube.access": "kube.kubeconfig",
    "restricted": "pod_security",
}
MOVED.update({f"{__name__}.{old}": f"{__name__}.{new}" for old, new in _MOVED.items()})
