"""Umbel's control plane: the operator of a hub, the agents of its silos, and their commands."""

from umbel.moved import MOVED

# The import paths of 0.4.0.
_MOVED = {
    **{name: f"kube.{name}" for name in ("access", "api_errors", "connection", "exec")},
    "agent.audit": "agent.record.log",
    "agent.outlet.relay": "agent.outlet.forwarding",
    "agent.places": "agent.worker",
    "cli.removal": "cli.silo",
    "cli.revocation": "cli.invitations",
    "hub.planning.pinned_keys": "hub.planning.reconcile",
    "hub.planning.quorum": "hub.planning.needed_silos",
    "hub.planning.running_spec": "hub.planning.reconcile",
}
MOVED.update({f"{__name__}.{old}": f"{__name__}.{new}" for old, new in _MOVED.items()})
