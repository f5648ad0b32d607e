"""How long an absent silo is waited for. The server, the clients and the operator have to agree on it."""


def patience_seconds(round_timeout: float, *, is_pool: bool = False) -> float:
    """Returns the job's patience. Each wait also has a minimum of its own, for short rounds.

    The devices of a pool come and go, and get only those minimums.
    """
    return 0.0 if is_pool else round_timeout / 10
