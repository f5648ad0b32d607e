"""Checks the requirements on a model and a strategy that cannot be checked from the manifest alone."""

from umbel.aggregation.member_dp import explain_unprotected_buffer
from umbel.aggregation.single_updates import SingleUpdateStrategy
from umbel.aggregation.strategy import Strategy, StrategyError
from umbel.algorithms import BUILT_IN
from umbel.algorithms.algorithm import Algorithm
from umbel.algorithms.fedavg import FedAvg
from umbel.job import FederatedJob
from umbel.privacy.noise import NOISE
from umbel.tensors.layout import Layout

MASKS = "spec.privacy.secureAggregation"
REVEALING = "for a model in half precision, whose sum could reveal individual updates"
WEIGHTING_METHODS = ("admit", "weight_of", "weight_bound", "scale_bound")


def check(job: FederatedJob, strategy: Strategy, model: Layout) -> None:
    """Checks that secure aggregation, differential privacy, the spool and Int4 can work in this job.

    Raises:
        StrategyError: An enabled feature cannot work with this strategy or this model.
    """
    name = job.spec.strategy.name
    privacy = job.spec.privacy
    if job.spec.server.spool and isinstance(strategy, SingleUpdateStrategy | Algorithm):
        trait = "has client-side logic" if isinstance(strategy, Algorithm) else "inspects individual updates"
        fault = f"Encrypted is incompatible with strategy {name}, which {trait} and needs whole vectors in memory"
        raise StrategyError(f"spec.server.spool: {fault}; remove it, or use another strategy")
    for field in ("updates", "model"):
        if getattr(job.spec.compression, field) == "Int4" and isinstance(strategy, Algorithm):
            fault = f"Int4 is incompatible with strategy {name}, which has client-side logic"
            raise StrategyError(f"spec.compression.{field}: {fault}; use Int8, or another strategy")
    # The manifest checks the built-in strategies. One of the user's is judged by the methods that it overrides.
    has_custom_weighting = name not in BUILT_IN and (
        isinstance(strategy, SingleUpdateStrategy)
        or any(getattr(type(strategy), method) is not getattr(FedAvg, method) for method in WEIGHTING_METHODS)
    )
    for field, is_enabled in ((MASKS, privacy.secure_aggregation), (NOISE, privacy.differential_privacy)):
        if is_enabled and has_custom_weighting:
            remedy = "subclass FedAvg without its own `admit`"
            raise StrategyError(
                f"spec.strategy.name: {name} weights individual updates, which {field} rules out; {remedy}"
            )
    if privacy.secure_aggregation and isinstance(strategy, Algorithm) and strategy.scalar_replies:
        fault = f"{name} has `scalar_replies`, which {MASKS} does not hide"
        raise StrategyError(f"spec.strategy.name: {fault}; return these numbers in a vector of its `replies`")
    if privacy.secure_aggregation and model.half_precision and job.spec.strategy.weights:
        fault = f"is incompatible with {MASKS} {REVEALING}"
        raise StrategyError(f"spec.strategy.weights: {fault}; use `weighting: Uniform` instead, or a float32 model")
    if privacy.secure_aggregation and model.half_precision and not strategy.uniform:
        fault = f"Examples is incompatible with {MASKS} {REVEALING}"
        raise StrategyError(f"spec.strategy.weighting: {fault}; use Uniform, or float32 weights")
    if privacy.differential_privacy is None:
        return
    if isinstance(strategy, Algorithm):
        fault = f"{name} has client-side logic, which is incompatible with {NOISE}"
        raise StrategyError(f"spec.strategy.name: {fault}; use a strategy that runs only at the server")
    if privacy.differential_privacy.unit == "Member":
        fault = explain_unprotected_buffer(model)
        if fault:
            raise StrategyError(fault)
