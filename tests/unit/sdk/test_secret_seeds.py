"""Without spec.seed, a real silo's random numbers follow from a secret. tests/script has whole jobs."""

import hashlib
import json
import random
import struct
from pathlib import Path

import numpy as np
import pytest
from contexts import make_context
from manifests import job_manifest, silo_entries

from umbel.client.storage.seed_secret import FILE, open_secret
from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.job import parse, resolve
from umbel.manifest.migration import migrate
from umbel.privacy.terms import JobTerms
from umbel.sdk.context import seed_call
from umbel.sdk.seeding import mix_secret, new_secret, seed_each


def draw() -> tuple[float, float]:
    return random.random(), np.random.random()


def test_a_secret_lasts_for_one_job(tmp_path: Path) -> None:
    secret = open_secret(tmp_path, "a")
    assert open_secret(tmp_path, "a") == secret
    assert (tmp_path / FILE).stat().st_mode & 0o777 == 0o600
    assert open_secret(tmp_path, "b") != secret


def test_a_continued_job_inherits_the_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (earlier := tmp_path / "earlier").mkdir()
    secret = open_secret(earlier, "a")
    monkeypatch.setenv(STATE_VARIABLE, str(earlier))
    monkeypatch.setenv(JOB_VARIABLE, "a")
    assert open_secret(tmp_path, "b") == secret
    (earlier / FILE).unlink()
    assert open_secret(tmp_path, "b") == secret


@pytest.mark.parametrize("content", [b"", b"[]", b"\xff", b'{"job_uid": "a", "secret": "7"}'])
def test_a_damaged_secret_is_replaced(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FILE).write_bytes(content)
    assert open_secret(tmp_path, "a") == open_secret(tmp_path, "a") > 2**128


def test_a_secret_that_cannot_be_stored_is_still_secret(tmp_path: Path) -> None:
    assert open_secret(tmp_path / "missing", "a") != open_secret(tmp_path / "missing", "a")


def test_a_call_follows_the_secret_and_the_round() -> None:
    def numbers(secret: int, round_: int) -> list[float]:
        context = make_context(silo="a", round=round_, secret=secret)
        seed_call(context)
        return [*draw(), context.generator.random()]

    secret = new_secret()
    assert numbers(secret, 1) == numbers(secret, 1)
    assert len({*numbers(secret, 1), *numbers(secret, 2), *numbers(new_secret(), 1), *numbers(0, 1)}) == 12


def test_ranks_that_were_seeded_alike_stay_alike_and_others_stay_apart() -> None:
    def numbers(secret: int, *seeds: int) -> tuple[float, float]:
        seed_each(*seeds)
        mix_secret(secret)
        return draw()

    secret = new_secret()
    first, second = numbers(secret, 1, 1, 1), numbers(secret, 1, 2, 1)
    assert first[0] == second[0]
    assert first[1] != second[1]
    assert numbers(0, 1, 1, 1) == (random.Random(1).random(), np.random.RandomState(1).random())
    assert set(first).isdisjoint(numbers(0, 1, 1, 1))


def test_numpy_gets_128_bits_of_a_secret() -> None:
    secret = new_secret()
    seed_each(secret, secret, secret)
    words = struct.unpack("<4I", hashlib.shake_128(str(secret).encode()).digest(16))
    assert np.random.random() == np.random.RandomState(words).random()


@pytest.mark.frameworks
def test_torch_gets_more_than_the_32_bits_that_could_be_tried_out() -> None:
    import torch

    seed_call(make_context(secret=new_secret()))
    assert (
        torch.rand(4).tolist() != torch.rand(4, generator=torch.Generator().manual_seed(torch.initial_seed())).tolist()
    )


@pytest.mark.parametrize(("seed", "release", "in_terms"), [(None, "0.11", -1), (0, "0.11", 0), (None, "0.5", 0)])
def test_the_terms_tell_an_unset_seed_from_0(seed: int | None, release: str, in_terms: int) -> None:
    spec = {"app": {"client": "a:b"}, "seed": seed, "silos": silo_entries("abc", "d")}
    terms = JobTerms.of(resolve(migrate(parse(job_manifest("j", spec)), release)))
    assert (json.loads(terms.text)["seed"], terms.seed, terms.has_secret_seeds) == (in_terms, 0, in_terms == -1)
    assert JobTerms.from_text(terms.text) == terms
