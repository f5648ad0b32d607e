"""Decides whether the privacy budget, if the job has one, allows another attempt.

If the server adds the noise, each attempt releases something new, so the server's count of attempts decides.

Under DP-SGD a silo answers a repeated task with the same noisy result, which reveals nothing new. Only the silo knows
whether it had to work again, so it keeps the count, and declines once its budget is spent. The server's count still
decides for the devices of a pool and for virtual clients.
"""

from umbel.rounds.state import State


def may_train(state: State) -> bool:
    return not state.settings.training_is_spent and (state.settings.may_train or _silos_keep_count(state))


def may_evaluate(state: State) -> bool:
    noise = state.settings.noise
    plans_evaluations = noise is not None and noise.evaluations > 0
    return state.settings.may_evaluate or (plans_evaluations and _silos_keep_count(state))


def may_evaluate_initial_model(state: State) -> bool:
    """False if that would spend what is planned for the last model, whose metrics matter more."""
    return state.settings.has_budget_for_all_evaluations or _silos_keep_count(state)


def _silos_keep_count(state: State) -> bool:
    noise = state.settings.noise
    return noise is not None and noise.in_silos and state.membership.patient
