"""Provides the public API for PyTorch clients. Using this module imports torch.

- `federate` makes a client from the functions of a training script.
- `federate_loss` makes a client from a per-example loss, which Umbel trains with DP-SGD.
- `federate_many` makes an SGD client, of which a simulation trains many at once.
- `load` loads a job's model into a module.
"""

from umbel.frameworks.torch.api import federate, load
from umbel.frameworks.torch.loss_client import federate_loss
from umbel.frameworks.torch.many import federate_many

__all__ = ["federate", "federate_loss", "federate_many", "load"]
