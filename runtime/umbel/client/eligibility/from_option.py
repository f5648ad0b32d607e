"""Makes the guard of this machine from the option ``umbel client --eligibility``."""

from umbel.client.eligibility.decision import find_obstacle
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.eligibility.machine import Machine
from umbel.client.eligibility.read import read_rules


def make_guard(argument: str) -> EligibilityGuard:
    """Returns a guard that checks this machine against the rules in --eligibility.

    Raises:
        RulesError: The rules cannot be used.
    """
    rules = read_rules(argument)
    machine = Machine(load=rules.max_load is not None)
    return EligibilityGuard(lambda: find_obstacle(rules, machine.look()), partial=rules.on_loss == "SendPartial")
