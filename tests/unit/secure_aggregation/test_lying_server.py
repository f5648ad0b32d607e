"""A server that tells silos different things, or what they have not approved, is given nothing that it could use."""

import copy
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from reference.cases import Case
from reference.masked import AUTHORITY, MaskedDeployment

from umbel.client.privacy.protection import Protection
from umbel.privacy.terms import PrivacyFile
from umbel.secure_aggregation.identity import Objection
from umbel.secure_aggregation.masking_silo import UPDATES
from umbel.server import messages
from umbel.tensors.layout import Layout
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

from .pinned_silos import JOB, SILOS, TERMS, Silo, all_keys, confirmed, context, until_uploaded


@pytest.fixture
def silos() -> dict[str, Silo]:
    return {name: Silo(name) for name in SILOS}


def test_an_honest_server_gets_one_share_for_each_silo(silos) -> None:
    until_uploaded(silos)
    signatures = confirmed(silos, signers="abcd", survivors="abcde")
    assert {len(it) for it in silos["a"].tell(signatures=signatures).reveal.of.values()} == {33}
    assert len(silos["a"].journal_lines) == 2  # the upload, and the unmasking


@pytest.mark.parametrize(
    "other",
    [{"subject": bytes(32)}, {"round": 2}, {"cohort": dict.fromkeys(SILOS, 20) | {"b": 10**6}}, {"rounds": 9}],
    ids=str,
)
def test_one_silo_is_told_something_else(silos, other) -> None:
    keys = all_keys(silos, a=context(**other))
    assert all(it.tell(all_keys=keys).out for it in silos.values())
    assert "signed a different model, cohort or terms" in silos["a"].objections[0]


@pytest.mark.parametrize(
    "lie", [{"threshold": 3}, {"job_uid": "other"}, {"cohort": dict.fromkeys("abcdxy", 20)}], ids=str
)
def test_all_are_told_what_they_have_not_approved(silos, lie) -> None:
    assert silos["a"].tell(begin=context(**lie)).out


def test_terms_with_a_threshold_of_half_the_silos_are_refused() -> None:
    assert Silo("a", terms=replace(TERMS, threshold=3)).tell(begin=context(threshold=3)).out


def test_terms_that_only_an_honest_hub_would_have_refused() -> None:
    everyone = replace(TERMS, secure_aggregation="Everyone", threshold=6)
    assert not Silo("a", terms=everyone).tell(begin=context(threshold=6)).out
    assert Silo("a", terms=replace(everyone, strategy="q-FedAvg")).tell(begin=context(threshold=6)).out


def test_the_silo_has_another_model_than_all_have_signed(silos) -> None:
    keys = all_keys(silos)
    sealed = {name: it.tell(all_keys=keys).shares.of for name, it in silos.items()}
    silos["a"].tell(your_shares=pb.BySilo(of={peer: sealed[peer]["a"] for peer in "bcdef"}))
    with pytest.raises(Objection, match="a different model"):
        silos["a"].upload(bytes(32))
    silos["a"].upload()
    with pytest.raises(Objection, match="already used"):
        silos["a"].upload()


def test_peers_that_the_hub_has_invented_are_refused_by_their_pins(silos) -> None:
    invented = {name: Silo(name, agent=Ed25519PrivateKey.generate()) for name in "bcdef"}
    assert silos["a"].tell(all_keys=all_keys(silos | invented)).out
    assert "pinned agent of" in silos["a"].objections[0]


@pytest.mark.parametrize("forged", [{"authority": pki.Authority.generate()}, {"named": "c"}], ids=["ca", "name"])
def test_without_pins_a_peer_needs_its_certificate_from_the_ca(forged) -> None:
    silos = {name: Silo(name, pins=None, **(forged if name == "b" else {})) for name in SILOS}
    assert silos["a"].tell(all_keys=all_keys(silos)).out
    assert "certificate of b" in silos["a"].objections[0]


def test_a_peer_has_approved_other_terms(silos) -> None:
    silos["b"] = Silo("b", terms=replace(TERMS, silos={**TERMS.silos, "b": {"rate": 0}}))
    assert silos["a"].tell(all_keys=all_keys(silos)).out


def test_too_few_keys_or_shares_are_refused(silos) -> None:
    keys = all_keys(silos)
    assert silos["a"].tell(all_keys=pb.AllKeys(of={name: keys.of[name] for name in "abc"})).out
    sealed = {name: silos[name].tell(all_keys=keys).shares.of for name in "bcdef"}
    assert silos["b"].tell(your_shares=pb.BySilo(of={peer: sealed[peer]["b"] for peer in "cd"})).out


@pytest.mark.parametrize("survivors", ["abc", "abcc", "bcde", "abcx"])
def test_a_short_or_false_list_of_survivors_is_not_signed(silos, survivors: str) -> None:
    until_uploaded(silos)
    assert silos["a"].tell(survivors=pb.Names(names=survivors)).out


def test_two_lists_of_survivors_get_no_share(silos) -> None:
    """With both, the server would have the seed and the mask key of f."""
    until_uploaded(silos)
    one = confirmed(silos, signers="abc", survivors="abcde")
    other = confirmed(silos, signers="def", survivors="abcdef")
    assert silos["a"].tell(signatures=one).out
    assert silos["b"].tell(signatures=pb.BySilo(of={**one.of, "d": other.of["d"]})).out
    assert silos["c"].tell(survivors=pb.Names(names="abcdef")).out
    assert all(line.startswith('["upload/') for it in silos.values() for line in it.journal_lines)


def test_a_second_sum_over_one_model_needs_the_same_survivors_and_steps(silos) -> None:
    until_uploaded(silos)
    signatures = confirmed(silos, "abcd", SILOS)
    assert all(silos[name].tell(signatures=signatures).reveal.of for name in "abcd")
    until_uploaded(silos, context(attempt=2))
    refusing = [name for name in "abcde" if silos[name].tell(survivors=pb.Names(names="abcde")).out]
    assert refusing == list("abcd")  # e has revealed nothing, so it knows no survivors
    silos["a"].tell(begin=context(attempt=3))
    silos["a"].masking.sums[UPDATES].training_steps = [2, 5]
    with pytest.raises(Objection, match="step count differs"):
        silos["a"].upload()


@pytest.mark.parametrize(("survivors", "is_confirmed"), [(SILOS, True), ("abcde", False)])
def test_a_later_round_over_the_same_model_needs_the_same_survivors(silos, survivors: str, is_confirmed: bool) -> None:
    """Otherwise the server could send one model twice, and take the difference of the sums for the update of f."""
    until_uploaded(silos)
    signatures = confirmed(silos, "abcd", SILOS)
    assert silos["a"].tell(signatures=signatures).reveal.of
    until_uploaded(silos, context(round=2))
    answer = silos["a"].tell(survivors=pb.Names(names=survivors))
    assert bool(answer.confirm) == is_confirmed


LIES = {
    "spec.privacy.secureAggregation": lambda it: it.ClearField("features"),
    "spec.privacy.differentialPrivacy": lambda it: setattr(it, "noise_json", "{}"),
    "spec.app.config": lambda it: setattr(it, "config_json", '{"rate": 0}'),
    "spec.server.spool": lambda it: it.features.append("encrypted-spool"),
    "spec.seed": lambda it: setattr(it, "seed", 1),
    "spec.limits.maxAbs": lambda it: setattr(it, "max_abs", 1e6),
    "spec.model.localParameters": lambda it: it.local_parameters.append("w"),
    "spec.metrics": lambda it: setattr(it.metrics[0], "max", 0.0),
    "spec.strategy": lambda it: setattr(it.algorithm, "name", "SCAFFOLD"),
}


@pytest.mark.parametrize("field", LIES)
def test_nothing_in_welcome_overrides_the_terms(field: str, tmp_path: Path) -> None:
    (tmp_path / "privacy.json").write_text(PrivacyFile(TERMS).text)
    credentials = AUTHORITY.issue(tmp_path, pki.silo_id(pki.TRUST_DOMAIN, "a"))
    protection = Protection(tmp_path / "privacy.json", "a", tmp_path, credentials)
    layout = Layout.of({"w": np.zeros(1, np.float32)})
    honest = messages.welcome(1, JOB, "uid", 1, JOB.spec.app.config, (layout, layout), ()).welcome
    LIES[field](lying := copy.deepcopy(honest))
    assert protection.disagreement(honest) == ""
    assert protection.disagreement(lying) == field


@pytest.mark.parametrize("lie", ["parameters", "weight"])
def test_no_update_leaves_for_a_task_that_differs_from_the_signed_one(lie: str, tmp_path: Path) -> None:
    class Lying(MaskedDeployment):
        def perform(self, action, task, cut=None):
            if lie == "parameters":
                task.strategy_parameters["mu"] = 100.0
            else:
                self.protections[action.silo].aggregation.declared.clear()
            return super().perform(action, task, cut)

    (played := Lying(Case(masks="Quorum"), tmp_path)).run()
    assert (played.end.outcome, played.headers) == ("Failed", [])


def test_an_upload_that_is_repeated_has_the_same_bytes_or_stops(tmp_path: Path) -> None:
    class Repeating(MaskedDeployment):
        def arrives(self, name: str, data: bytes) -> np.ndarray:
            assert b"".join(map(bytes, self.works[name].masked())) == data
            self.silos[name].buffers.working[9] ^= 1
            next(self.works[name].masked())

    with pytest.raises(Exception, match="the update has changed since it was first sent"):
        Repeating(Case(masks="Quorum"), tmp_path).run()


def test_no_silo_masks_for_a_server_that_wants_no_carries(silos) -> None:
    assert silos["a"].tell(begin=context(carries=False)).out
    assert "without carries" in silos["a"].objections[0]


def test_no_silo_masks_with_a_peer_that_has_no_carries(silos, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = all_keys(silos)
    real_class = pb.SiloKeys
    with monkeypatch.context() as patched:
        patched.setattr(pb, "SiloKeys", lambda carries, **others: real_class(**others))
        keys.of["f"].CopyFrom(Silo("f").tell(begin=context()).keys)
    assert silos["a"].tell(all_keys=keys).out
    assert silos["a"].objections[0].startswith("f masks without carries")
