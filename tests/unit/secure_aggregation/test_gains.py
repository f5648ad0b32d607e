"""A server cannot unmask a gain of fewer than five silos, and gets no baseline without a mask."""

from dataclasses import replace

import pytest

from umbel.aggregation.blur import Blur
from umbel.privacy.terms import ComparisonTerms
from umbel.secure_aggregation.metric_words import GAIN_LENGTH
from umbel.secure_aggregation.training import mask_evaluation
from umbel.wire import umbel_pb2 as pb

from .census_steps import CHECKSUM_WORDS, HEADER_WORDS, MEAN_WORDS, shared
from .pinned_silos import MODEL, SILOS, TERMS, Silo


def send_vector(with_trials: str) -> tuple[Silo, int]:
    """Returns the silo a, and how many words it has sent for gains. The threshold is four of six silos."""
    terms = replace(TERMS, comparison=ComparisonTerms(["Alone"], {"loss": -1}))
    silos = {name: Silo(name, terms=terms) for name in SILOS}
    task = pb.Task(round=1, strategy=terms.strategy, strategy_parameters=terms.parameters)
    for name, silo in silos.items():
        baselines = {"Alone:loss": 2.0} if name in with_trials else {}
        report = pb.Evaluation(num_examples=50, metrics={"loss": 1.0}, baselines=baselines)
        assert mask_evaluation(silo.masking, task, report, MODEL, Blur()) == pb.Evaluation(num_examples=1)
    _, shares, entries = shared(silos)
    vector = silos["a"].tell(your_shares=shares, census=entries).words.data
    return silos["a"], len(vector) // 8 - HEADER_WORDS - MEAN_WORDS - CHECKSUM_WORDS


@pytest.mark.parametrize(("with_trials", "words"), [("abcd", 0), ("abcde", GAIN_LENGTH), ("bcdef", GAIN_LENGTH)])
def test_a_gain_is_sent_only_if_five_silos_have_it(with_trials: str, words: int) -> None:
    assert send_vector(with_trials)[1] == words


@pytest.mark.parametrize(
    ("with_trials", "survivors", "refuses"),
    [
        ("abcde", "abcdef", False),
        ("abcde", "abcdf", True),
        ("abcdef", "abcde", False),
        ("abcdef", "abcd", True),
        ("abcd", "abcd", False),
    ],
)
def test_dropouts_cannot_leave_fewer(with_trials: str, survivors: str, refuses: bool) -> None:
    silo, _ = send_vector(with_trials)
    assert silo.tell(survivors=pb.Names(names=survivors)).out == refuses
