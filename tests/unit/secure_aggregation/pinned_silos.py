"""Silos that have pinned each other's keys, to which a test plays the server."""

import hashlib
import time

import numpy as np
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from reference.cases import Case
from reference.masked import AUTHORITY

from umbel.job import parse, resolve
from umbel.privacy import endorsement
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.secure_aggregation.identity import Identity
from umbel.secure_aggregation.masking_silo import UPDATES, MaskingSilo
from umbel.secure_aggregation.unmasking_journal import UnmaskingJournal
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

JOB = resolve(parse(Case(masks="Quorum").manifest()))
TERMS = JobTerms.of(JOB)
SILOS = "abcdef"
AGENTS = {name: Ed25519PrivateKey.generate() for name in SILOS}
PINS = {name: endorsement.fingerprint(key.public_key()) for name, key in AGENTS.items()}
MODEL = hashlib.sha256(b"model").digest()


class Silo:
    """A real silo, for which the test plays the server. ``named``: the name in its certificate, if that is another."""

    def __init__(
        self, name: str, *, pins=PINS, agent=None, authority=AUTHORITY, terms=TERMS, named="", journal=()
    ) -> None:
        certificate, key = authority.identity(pki.silo_id(pki.TRUST_DOMAIN, named or name))
        public = x509.load_pem_x509_certificate(certificate).public_key()
        endorsed = endorsement.endorse(agent or AGENTS[name], "uid", terms.digest, name, public)
        identity = Identity.of(PrivacyFile(terms, pins, endorsed), key, certificate, authority.bundle, time.time())
        self.journal_lines: list[str] = []
        self.objections: list[str] = []
        self.masking = MaskingSilo(
            name,
            "uid",
            terms,
            lambda: identity,
            UnmaskingJournal(journal, self.journal_lines.append),
            self.objections.append,
        )

    def tell(self, **step) -> pb.SumStep | None:
        """Sends a step, and returns the first answer. Its field ``out`` means that the silo refuses."""
        if "begin" in step:
            self.id = hashlib.sha256(step["begin"]).digest()
        return next(iter(self.masking.answer(pb.SumStep(id=self.id, **step))), None)

    def upload(self, model: bytes = MODEL) -> list[np.ndarray]:
        return list(self.masking.mask(self.masking.sums[UPDATES], model, lambda: iter([np.zeros(4, np.uint64)]))())


def context(**changes) -> bytes:
    usual = {"job_uid": "uid", "round": 1, "threshold": 4, "cohort": dict.fromkeys(SILOS, 20), "subject": MODEL}
    return pb.SumContext(
        kind=UPDATES, **usual | {"carries": True, "parameters": TERMS.parameters} | changes
    ).SerializeToString(deterministic=True)


def all_keys(silos: dict[str, Silo], begin: bytes = context(), **to_some: bytes) -> pb.AllKeys:
    """Begins a sum, and collects the keys. ``to_some``: other contexts for single silos."""
    return pb.AllKeys(of={name: it.tell(begin=to_some.get(name, begin)).keys for name, it in silos.items()})


def until_uploaded(silos: dict[str, Silo], begin: bytes = context()) -> None:
    keys = all_keys(silos, begin)
    sealed = {name: it.tell(all_keys=keys).shares.of for name, it in silos.items()}
    for name, it in silos.items():
        it.tell(your_shares=pb.BySilo(of={peer: sealed[peer][name] for peer in silos if peer != name}))
        it.upload()


def confirmed(silos: dict[str, Silo], signers: str, survivors: str) -> pb.BySilo:
    """Returns the signatures on a list of survivors. Each letter is a silo."""
    return pb.BySilo(of={name: silos[name].tell(survivors=pb.Names(names=survivors)).confirm for name in signers})
