"""Finds out from the signature of a user's function whether it takes the context."""

import inspect
from collections.abc import Callable
from typing import Any

from umbel.sdk.context import Context

POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
CTX = "ctx"
DEVICE = "device"
# Scripts often have such a third argument, which must not get the context by mistake.
NOT_A_CONTEXT = {"optimizer", "optim", "criterion", "loss_fn", "scheduler", "epoch", "epochs", "lr"}

Function = Callable[..., Any]


def with_context(function: Function, name: str) -> Function:
    """Wraps ``function(first, second)`` so that it can be called as ``(first, second, ctx)``.

        train(model, batches, lr=0.1)             gets no context, and keeps its default
        train(model, batches, context)            gets it, as any third argument without a default does
        train(model, batches, lr=0.1, ctx=None)   gets it by the name ``ctx``
        train(model, batches, device)             gets `Context.device`

    ``*args`` and ``**kwargs`` stay empty. Raises TypeError if the function needs further arguments.
    """
    if _is_generator_or_async(function):
        raise TypeError(f"`{name}` is a generator or async, so calling it does nothing; make it a plain function")
    try:
        parameters = list(inspect.signature(function).parameters.values())
    except TypeError, ValueError:  # functions written in C may have no signature
        return lambda first, second, ctx: function(first, second)
    positional = [p for p in parameters if p.kind in POSITIONAL]
    extra = [p for p in parameters if p not in positional[:2] and p.kind not in VARIADIC]
    required = [p for p in extra if p.default is p.empty]
    candidates = [p for p in extra if p.name == CTX] or required
    receiver = candidates[0] if candidates else None  # the parameter that gets the context
    if receiver is not None and receiver.name in NOT_A_CONTEXT:
        raise TypeError(
            f"`{name}` needs {receiver.name}; add a default value or create it inside the function. A third argument "
            f"receives the {CTX}"
        )
    ctx_is_misplaced = required and any(p.name == CTX for p in positional[:2])  # as in train(ctx, model, batches)
    if ctx_is_misplaced or any(p is not receiver for p in required):
        names = ", ".join(p.name for p in (*positional[:2], *required))
        raise TypeError(f"`{name}` needs ({names}); it is called with two arguments, and {CTX} if it takes a third")
    if receiver is None:
        return lambda first, second, ctx: function(first, second)
    if receiver.name == DEVICE:
        return lambda first, second, ctx: function(first, second, **{DEVICE: ctx.device})
    if receiver.kind in POSITIONAL and positional.index(receiver) == 2:
        return lambda first, second, ctx: function(first, second, ctx)
    return lambda first, second, ctx: function(first, second, **{receiver.name: ctx})


def gets_context(function: Function) -> bool:
    """Whether `with_context` passes the context to a function."""
    try:
        parameters = list(inspect.signature(function).parameters.values())
    except TypeError, ValueError:
        return False
    extra = [p for p in parameters[2:] if p.kind not in VARIADIC and p.name != DEVICE]
    return any(p.name == CTX or p.default is p.empty for p in extra)


def _is_generator_or_async(function: Function) -> bool:
    """Whether a call only returns an object that would do the work later."""
    checks = (inspect.isgeneratorfunction, inspect.iscoroutinefunction, inspect.isasyncgenfunction)
    return any(check(function) or check(type(function).__call__) for check in checks)


def takes_context(factory: Function) -> bool:
    """Whether a model's factory gets the context, because it needs exactly one argument."""
    return len(_required_arguments(factory)) == 1


def _required_arguments(function: Function) -> list[str]:
    """Returns the names of the arguments without a default."""
    parameters = inspect.signature(function).parameters.values()
    return [p.name for p in parameters if p.default is p.empty and p.kind in POSITIONAL]


def takes_positional(function: Function) -> bool:
    """Whether a function can be called with one argument. One written in C may not tell."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except TypeError, ValueError:
        return True
    return any(p.kind in (*POSITIONAL, inspect.Parameter.VAR_POSITIONAL) for p in parameters)


def build(factory: Function, ctx: Context) -> Any:
    """Calls the user's factory of a model, a trainer or an optimizer, with the context if it takes one."""
    try:
        return factory(ctx) if takes_context(factory) else factory()
    except TypeError as error:
        required = _required_arguments(factory)
        if required not in ([], [CTX]):
            names = ", ".join(required)
            error.add_note(f"the factory needs ({names}), but gets {CTX} at most; write `lambda: Net(…)`")
        raise
