"""Differential privacy, and the terms that a silo has approved. Start with `terms`.

Keeping the data in a silo does not keep it secret: a model or a metric can reveal what it was computed from.
Differential privacy bounds what one unit can change, and adds noise in proportion to that bound. The unit is an
example, a person, or a whole member. This package has the accounting and the noise. The server applies them in
`umbel.aggregation.member_dp`, and a silo in `umbel.core.example_dp`.

The guarantee is that everything a job releases, together, stays within the job's epsilon and delta. New work is
charged before it begins, even if it then fails. A value that cannot be bounded is not released.

- `terms` has the settings as a silo has approved them, and `noise` derives the size of the noise from them.
- `rdp_accountant` is the Rényi accountant. `pld_accountant` and `loss_distribution` are the PLD accountant.
- `stored_budget` counts a silo's attempts on its disk, and `participation_count` those of a pool's device.
  `count_copies` keeps a device's counts a second time.
- `sent_evaluation` makes a repeated evaluation free, and `upload_note` keeps a restarted device from being counted
  twice in one sum.
- `dp_sgd` has the limits of one private training. `umbel.frameworks.torch.dp_sgd` implements it, next to the torch
  adapter that it extends.
- `counts` says how metrics are counted, so that one example has a bounded effect.
- `randomness`, `torch_noise` and `opacus` supply secret random numbers.
- `endorsement` ties a client's key to its agent.
"""
