"""An evaluation job under secure aggregation: its terms, its one sum, and parties of earlier releases."""

from dataclasses import replace

import pytest
from unit.operator.agent.silo import client, site_file
from unit.secure_aggregation.pinned_silos import Silo, all_keys

from umbel.aggregation.blur import Blur
from umbel.client.privacy.protection import Protection
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation.training import mask_evaluation
from umbel.wire import umbel_pb2 as pb
from umbel_operator.agent.approval_page.disclosure import leaving, limits
from umbel_operator.agent.values.request import request_of

from .releasing import make_job

JOB = make_job(4, masks="Quorum", rounds={"total": 0, "quorum": 3})


def begin(silos: dict[str, Silo], *, round: int = 0, model: bytes = b"model", **changes) -> bytes:
    for silo in silos.values():
        report = pb.Evaluation(num_examples=20, metrics={"m": 1})
        assert not mask_evaluation(silo.masking, pb.Task(round=round), report, model, Blur()).metrics
    fields = {"kind": pb.SumContext.EVALUATION_METRICS, "census": True, "cohort": dict.fromkeys(silos, 0), **changes}
    context = pb.SumContext(job_uid="uid", round=round, subject=model, threshold=3, carries=True, **fields)
    return context.SerializeToString()


def unmask(silos: dict[str, Silo], **context) -> bool:
    """Plays the server through one sum, and returns whether the silos have revealed their shares."""
    keys = all_keys(silos, begin(silos, **context))
    shared = {name: silo.tell(all_keys=keys) for name, silo in silos.items()}
    census = {name: step.census[name] for name, step in shared.items()}
    for name, silo in silos.items():
        shares = {sender: step.shares.of[name] for sender, step in shared.items() if name in step.shares.of}
        assert silo.tell(your_shares=pb.BySilo(of=shares), census=census).words.data
    signatures = {name: silo.tell(survivors=pb.Names(names=sorted(silos))).confirm for name, silo in silos.items()}
    return any([silo.tell(signatures=pb.BySilo(of=signatures)).reveal.of for silo in silos.values()])  # noqa: C419


@pytest.fixture
def silos() -> dict[str, Silo]:
    return {name: Silo(name, terms=JobTerms.of(JOB)) for name in "abcd"}


@pytest.mark.parametrize("other", [{"round": 1}, {"model": b"other"}, {"round": 1, "model": b"other"}])
def test_only_one_set_of_survivors_is_unmasked(silos, other):
    assert unmask(silos)
    assert not unmask({name: silos[name] for name in "abc"}, **other)
    assert "unmasked before" in silos["a"].objections[-1]
    assert unmask(silos, **other), "as after a restart of the server"


@pytest.mark.parametrize(
    ("changes", "objection"),
    [({"census": False}, "without a census"), ({"kind": pb.SumContext.TRAINING_METRICS}, "an evaluation job has only")],
)
def test_other_sums_are_refused(silos, changes, objection):
    assert silos["a"].tell(begin=begin(silos, **changes)).out
    assert objection in silos["a"].objections[-1]


def test_all_silos_sign_the_same_terms_with_the_arguments():
    app = {"script": "validate.py", "args": ["--cutoff", "0.37"]}
    terms = JobTerms.for_agents(make_job(3, masks="Everyone", app=app))
    assert "0.37" in terms.client
    assert all(terms.signed_by(silo) and terms.only_evaluates(silo) and terms.for_silo(silo) == terms for silo in "abc")
    assert not replace(terms, by_silo=True).is_masked_evaluation


def test_a_silo_refuses_subgroups_that_it_has_not_approved():
    welcome = pb.Welcome(subgroups={"sex": pb.Names(names=["female"])})
    assert Protection().disagreement(welcome) == "spec.results.subgroups"


def test_the_data_owner_is_told_about_scores_and_subgroups_but_not_updates():
    terms = JobTerms.of(make_job(3, masks="Everyone", results={"subgroups": {"sex": ["female", "male"]}}))
    site = site_file(silo="a")
    leaves = {row.label: row.words for row in leaving(terms, site, request_of(client(terms=terms.text)))}
    assert "only tests the model" in leaves["Model updates"]
    assert "one person's score, outcome and groups" in leaves["Subgroups"]
    titles = {row.label for row in limits(terms, site)}
    assert "Scores" in titles
    assert not titles & {"Updates", "The model"}
