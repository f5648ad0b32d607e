"""The steps of a masked count of metrics."""

from umbel.wire import umbel_pb2 as pb

from .pinned_silos import MODEL, SILOS, Silo, all_keys

KIND = pb.SumContext.EVALUATION_METRICS
# The words in a vector with one metric, which is a mean.
HEADER_WORDS = 4
MEAN_WORDS = 3 + 42
CHECKSUM_WORDS = 1


def begin(*, with_census: bool = True) -> bytes:
    named = {"job_uid": "uid", "round": 1, "threshold": 4, "cohort": dict.fromkeys(SILOS, 0), "subject": MODEL}
    return pb.SumContext(kind=KIND, carries=True, census=with_census, **named).SerializeToString()


def shared(silos: dict[str, Silo]) -> tuple[pb.AllKeys, pb.BySilo, dict[str, bytes]]:
    """Returns the keys, the shares for the silo a, and the entries."""
    keys = all_keys(silos, begin())
    steps = {name: silo.tell(all_keys=keys) for name, silo in silos.items()}
    for_a = pb.BySilo(of={name: step.shares.of["a"] for name, step in steps.items() if name != "a"})
    return keys, for_a, {name: step.census[name] for name, step in steps.items()}
