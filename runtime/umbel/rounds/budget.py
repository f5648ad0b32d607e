"""Decides whether the privacy budget, if the job has one, allows another attempt.

If the server adds the noise, each attempt releases something new, so the server's count of attempts decides.

Under DP-SGD a silo answers a repeated task with the same noisy result, which reveals nothing new. Only the silo knows
whether it had to work again, so it keeps the count, and declines once its budget is spent. The server's count still
decides for the devices of a pool, for virtual clients, and while a silo's client is from before Umbel 0.7.
"""

from __future__ import annotations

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


def note_client(state: State, silo: str, *, repeats_for_free: bool) -> None:
    """Notes what the client of a silo that has just joined can do."""
    if repeats_for_free:
        state.paying_for_repeats.discard(silo)
    elif state.membership.patient:  # the names of a pool's devices would pile up
        state.paying_for_repeats.add(silo)


def _silos_keep_count(state: State) -> bool:
    noise = state.settings.noise
    if noise is None or not noise.in_silos or not state.membership.patient:
        return False
    return not any(map(state.membership.is_member, state.paying_for_repeats))
