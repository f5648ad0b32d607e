"""A silo names its model's columns only to a server that asks, and only by their ranks beside masks or noise."""

import asyncio
from dataclasses import replace

import numpy as np
import pytest
from unit.client.fakes import Adding, FakeServer, member
from unit.operator.agent.private_jobs import MASKED, PLAIN

from umbel.client.privacy.protection import Protection
from umbel.client.privacy.silo_aggregation import PlainAggregation
from umbel.common.contracts.protocol_features import COLUMNS
from umbel.privacy.terms import NoiseTerms, PrivacyFile
from umbel.sdk.context import call_of

NOISE = NoiseTerms("Member", 1.0, 1e-6, 1.0, 3, 3)


class Naming(Adding):
    def fit(self, parameters, ctx):
        call_of(ctx).report.columns = ("pressure", "age")
        return super().fit(parameters, ctx)


@pytest.mark.parametrize(
    ("asks", "hides", "sent"),
    [
        (True, "", ["pressure", "age"]),
        (False, "", []),
        *((True, source, ["#00001", "#00000"]) for source in ("terms", "server")),
    ],
)
async def test_an_update_has_the_names_only_if_both_sides_want_that(tmp_path, monkeypatch, asks, hides, sent):
    # The fake server has no masks; see the next test.
    monkeypatch.setattr(Protection, "hides_rows", hides == "terms")
    server = FakeServer({"w": np.zeros(3, np.float32)})
    running = asyncio.create_task(member(Naming(), server, tmp_path).run())
    try:
        session, message = await server.sessions.get(), server.welcome()
        message.welcome.features.extend([COLUMNS] * asks)
        message.welcome.noise_json = NOISE.text if hides == "server" else ""
        session.say(message)
        session.say(server.task(1))
        header, _ = await server.updates.get()
    finally:
        running.cancel()
        await asyncio.wait([running])
    assert list(header.columns) == sent


@pytest.mark.parametrize("terms", [PLAIN, MASKED, replace(PLAIN, noise=NOISE)])
def test_the_approved_terms_hide_the_names_whatever_the_server_says(tmp_path, monkeypatch, terms):
    monkeypatch.setattr(
        "umbel.client.privacy.masked_tasks.MaskedTasks", lambda *_, **__: PlainAggregation()
    )  # needs no keys
    (file := tmp_path / "privacy.json").write_text(PrivacyFile(terms).text)
    assert Protection(file, "north", tmp_path).hides_rows == (terms is not PLAIN)
