"""Rounds of a client whose optimizer has state."""

import copy

from .silo import Silo


def trained(silo):
    """Trains one round and returns the weight. With a momentum of 0.5, it grows by 1, then 1.5, then 1.75."""
    silo.train()
    return silo.model["w"].item()


def numbered(app, count):
    """Returns clients that take turns with one module, as the numbered clients of a simulation do."""
    silos = [Silo(copy.deepcopy(app), name=str(number), state={}) for number in range(count)]
    for silo in silos:
        app.share_with(silo.app)
    return silos


def descend(model, batches, optimizer):
    for _ in batches:
        optimizer.zero_grad()
        (-model["w"].sum()).backward()
        optimizer.step()
