"""Counts the examples of virtual clients. Some may have none, as after a skewed partition, but not too many."""

from collections.abc import Callable, Sequence

from umbel.rounds.reasons import small_test_silo
from umbel.simulation.clients import ClientError, Clients
from umbel.simulation.complaints import describe_fault

MOST_IN_A_ROW = 1000  # clients without examples, after which no others are expected


class Census:
    """A count of the virtual clients' examples. It tells ``complain`` about clients that have none and are left out."""

    def __init__(self, clients: Clients, complain: Callable[[str], None]) -> None:
        self._clients = clients
        self._complain = complain
        self._empty: set[str] = set()
        self._in_a_row = 0
        self._test_silos = clients.plan.job.spec.test_silos

    def examples(self, silos: Sequence[str]) -> list[int]:
        """Returns each client's example count, and warns about clients without examples.

        Raises:
            ClientError: No round could reach its quorum, or a test silo is too small.
        """
        counts = self._clients.examples(silos)
        plan = self._clients.plan
        self._in_a_row = 0 if any(counts) else self._in_a_row + len(counts)
        test_silos = self._test_silos
        if test_silos:
            least = plan.job.spec.privacy.min_examples
            small = [silo for silo, n in zip(silos, counts, strict=True) if silo in test_silos and n < least]
            if small:
                raise ClientError(small_test_silo(small[0], least))
        if all(counts):
            return counts
        empty = [silo for silo, count in zip(silos, counts, strict=True) if not count]
        self._empty.update(empty)
        if self._in_a_row >= MOST_IN_A_ROW or plan.population - len(self._empty) < (plan.job.spec.rounds.quorum or 1):
            fault = f"`num_examples` returned 0 for {empty[0]}"
            if len(self._empty) > 1:
                fault += f", and for {len(self._empty):,} clients in all"
            raise ClientError(f"{fault}, so too few clients are left for a round; check the data and its partition")
        self._complain(
            describe_fault(empty[0], "has no examples; such clients are excluded from training and evaluation")
        )
        return counts
