"""What secure aggregation costs, as ratios within one run.

    python benchmarks/masks.py [--only rounds|silo|unmasking] [--megabytes N]

``rounds``: real processes over mutual TLS, with and without masks. ``silo``: one silo's CPU time from its keys to its
last masked word, against the client of Flower's SecAgg+. ``unmasking``: the server's CPU time after dropouts.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from helpers.processes import HELPERS, Server, Work

from umbel.aggregation.query import Query
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.secure_aggregation import masks
from umbel.secure_aggregation.identity import Identity
from umbel.secure_aggregation.server_sum import ServerSum
from umbel.secure_aggregation.silo_sum import SiloSum
from umbel.secure_aggregation.update_words import UpdateWords
from umbel.tensors.difference import Difference
from umbel.tensors.layout import Layout
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

ROUNDS = 5


def rounds(megabytes: int) -> None:
    found = []
    for level in ("", "Quorum"):
        with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
            silos = [f"s{number}" for number in range(4)]
            server = Server(Path(folder), silos, Work(megabytes, ROUNDS, masks=level))
            clients = [server.client(silo, server.url()) for silo in silos]
            usages = [os.wait4(it.pid, 0)[2] for it in (server.process, *clients)]
            later = [it["seconds"] for it in server.history()[1:]]
        seconds = statistics.median(it["train"] + it["close"] + it["checkpoint"] for it in later)
        cpu = sum(it.ru_utime + it.ru_stime for it in usages)
        found.append((seconds, cpu, usages[0].ru_maxrss / 1024, max(it.ru_maxrss for it in usages[1:]) / 1024))
    names = ("s a round", f"CPU s of {ROUNDS} rounds and the start", "server MiB", "silo MiB")
    for name, plain, masked in zip(names, *found, strict=True):
        print(f"4 × {megabytes} MB, {name}: {plain:.2f} plain, {masked:.2f} masked ({masked / plain:.2f} ×)")


class Sum:
    """One sum in this process, up to the point at which every silo has its masks. ``seconds``: each silo's CPU time."""

    def __init__(self, count: int) -> None:
        names = [f"s{number:03d}" for number in range(count)]
        spec = {"app": {"client": "a:b"}, "silos": [{"name": name, "dataset": "d"} for name in names]}
        spec["privacy"] = {"secureAggregation": "Quorum"}
        job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}
        self.terms, self._authority = JobTerms.of(resolve(parse(job))), pki.Authority.generate()
        self.context = pb.SumContext(threshold=self.terms.threshold, cohort=dict.fromkeys(names, 100))
        self.silos: dict[str, SiloSum] = {}
        self.seconds = dict.fromkeys(names, 0.0)
        self._mail: deque[tuple[str, pb.SumStep]] = deque()
        self.server = ServerSum(self.context, lambda silo, step: self._mail.append((silo, step)), 0.0, 1.0)
        self.deliver()

    def deliver(self) -> None:
        while self._mail:
            silo, step = self._mail.popleft()
            began = time.process_time()
            answer = self._answer(silo, step)
            self.seconds[silo] += time.process_time() - began
            self.server.take(silo, answer, 0.0)

    def _answer(self, silo: str, step: pb.SumStep) -> pb.SumStep:
        match step.WhichOneof("step"):
            case "begin":
                certificate, key = self._authority.identity(pki.silo_id(pki.TRUST_DOMAIN, silo))
                identity = Identity.of(PrivacyFile(self.terms), key, certificate, self._authority.bundle, time.time())
                self.silos[silo] = SiloSum(silo, step.begin, identity)
                return pb.SumStep(keys=self.silos[silo].advertise())
            case "all_keys":
                return pb.SumStep(shares=pb.BySilo(of=self.silos[silo].share(step.all_keys.of)))
            case "your_shares":
                self.silos[silo].receive_shares(step.your_shares.of, {})
            case "survivors":
                return pb.SumStep(confirm=self.silos[silo].confirm(step.survivors.names))
            case "signatures":
                return pb.SumStep(reveal=pb.BySilo(of=self.silos[silo].reveal(step.signatures.of)))
        return pb.SumStep()


def silo(count: int, megabytes: int) -> None:
    query = Query(Layout.build([("w", "float32", (megabytes * 250_000,), False)]))
    trained, received = (np.random.default_rng(n).random(query.size, np.float32).view(np.uint8) for n in (0, 1))
    secure, difference = Sum(count), Difference(query.down, query.up)

    def frames() -> Iterator[memoryview]:
        return difference.frames(trained, received, gradients=False)

    began = time.process_time()
    words = UpdateWords(secure.terms, query, secure.context, "s001", pb.UpdateHeader(), frames)
    deque(masks.mask_blocks(words.blocks(), secure.silos["s001"].take_masks()), maxlen=0)
    ours = time.process_time() - began + secure.seconds["s001"]
    environment = {**os.environ, "PYTHONPATH": f"{sys.prefix}/flower", "FLWR_TELEMETRY_ENABLED": "0"}
    command = [sys.executable, str(HELPERS / "flower_masks.py"), str(count), str(megabytes)]
    theirs = float(subprocess.run(command, env=environment, capture_output=True, check=True).stdout)
    print(f"{count} × {megabytes} MB, a silo's CPU s: {ours:.3f}; Flower {theirs:.3f} ({theirs / ours:.1f} × as much)")


def unmasking(count: int, megabytes: int) -> None:
    secure, total = Sum(count), np.zeros(megabytes * 250_000 + 1, np.uint64)
    survivors = list(secure.silos)[count // 3 :]
    for name in survivors:
        ones = np.ones(len(total) - 1, np.uint64)
        total += np.concatenate(list(masks.mask_blocks([ones], secure.silos[name].take_masks())))
    secure.server.close(survivors, 0.0)
    secure.deliver()
    began = time.process_time()
    if not secure.server.unmask(total) or (total[:-1] != len(survivors)).any():
        raise SystemExit("the sum is wrong")
    print(f"{count} × {megabytes} MB, {count // 3} drop out: unmasking takes {time.process_time() - began:.2f} CPU s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=("rounds", "silo", "unmasking"))
    parser.add_argument("--megabytes", type=int, default=100, help="of the large model")
    options = parser.parse_args()
    if options.only in (None, "rounds"):
        rounds(options.megabytes)
    if options.only in (None, "silo"):
        silo(4, options.megabytes)
        silo(10, max(1, options.megabytes // 10))
    if options.only in (None, "unmasking"):
        unmasking(100, 1)


if __name__ == "__main__":
    main()
