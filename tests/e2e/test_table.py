"""What can be checked of the table of journeys without a process."""

import itertools
from pathlib import Path

import pytest
from unit.operator.agent.silo import site_file
from unit.operator.hub.world import SILOS, World

from umbel.job import JobError, parse, resolve
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.values import federatedclient

from .table import BACKENDS, CODES, EVENTS, IMAGE, IMPOSSIBLE, IN_CI, JOBS, JOURNEYS, OFFER, POLICY, REFUSED, Journey

COVERED = {pair for journey in JOURNEYS for pair in itertools.combinations(journey, 2)}


def test_every_pair_is_run_or_refused_or_impossible() -> None:
    axes = itertools.combinations((CODES, BACKENDS, JOBS, EVENTS), 2)
    pairs = [pair for first, second in axes for pair in itertools.product(first, second)]
    assert sorted([*COVERED, *REFUSED, *IMPOSSIBLE]) == sorted(pairs)
    assert IN_CI in JOURNEYS


@pytest.mark.parametrize(("code", "job"), [pair for pair in REFUSED if pair[0] in CODES])
def test_what_a_kind_of_code_cannot_do_is_refused(code: str, job: str) -> None:
    with pytest.raises(JobError, match=REFUSED[code, job]):
        resolve(parse(Journey(code, "pods", job, "none").manifests()[-1]))


@pytest.mark.parametrize("journey", JOURNEYS, ids=str)
def test_agents_accept_what_the_hub_asks_of_them(journey: Journey) -> None:
    for manifest in journey.manifests(SILOS):
        spec = manifest["spec"]
        spec["app"]["image"] = IMAGE
        world = World(**spec)
        if "continueFrom" in spec:
            world.obj["status"] = {"continues": {"name": spec["continueFrom"], "uid": "earlier"}}
        world.settle()
        assert len(world.clients) == len(SILOS)
        for request in map(federatedclient.read, world.clients.values()):
            dataset = {"volumeClaim": "rows", "table": OFFER}
            decision = decide(
                request, site_file(silo=request.silo, policy=POLICY, datasets={request.silo: dataset}), {}
            )
            assert decision.allowed, decision


def test_the_support_matrix_says_what_the_journeys_show() -> None:
    def cell(pair: tuple[str, str]) -> str:
        if pair in COVERED:
            return "yes"
        return "refused" if pair in REFUSED else "does not apply"

    rows = [["", *CODES.values()], ["---"] * (1 + len(CODES))]
    rows += [[title, *(cell((code, value)) for code in CODES)] for value, title in (BACKENDS | JOBS).items()]
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    assert f"\n\n{table}\n" in (Path(__file__).parents[2] / "docs/reference/support.md").read_text(), table
