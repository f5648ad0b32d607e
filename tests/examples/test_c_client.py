"""A client written in C trains beside silos in Python, over HTTPS, to Complete."""

from __future__ import annotations

import asyncio
import ctypes
import signal
import subprocess
from pathlib import Path

import numpy as np
import pytest
import xxhash
from process.harness import wait_for
from safetensors.numpy import load_file
from wire.lines import Shape, Shaped

from .mixed import ARMHF, EXAMPLE, Federation, build, build_cpp, build_for_arm, federation

pytestmark = pytest.mark.process

CUT = 28_000  # bytes, in the middle of a device's first upload: 11,000 go before it, and it has 36,000


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("c") / "source")


@pytest.fixture(scope="module")
def program_in_cpp(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_cpp(tmp_path_factory.mktemp("cpp") / "source")


@pytest.fixture(scope="module")
def program_for_arm(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not ARMHF.exists():
        pytest.skip("hack/setup arm has not found libraries for 32-bit ARM")
    return build_for_arm(tmp_path_factory.mktemp("arm") / "source")


def silos(job: Federation) -> tuple[str, str]:
    """One over gRPC and one over HTTP; returns both addresses."""
    grpc, http = job.addresses()
    job.python("silo-1", "digits-1-of-3", grpc)
    job.python("silo-2", "digits-2-of-3", http)
    return grpc, http


def test_three_clients_of_two_languages_over_two_transports(program: Path, tmp_path: Path) -> None:
    with federation(tmp_path) as job:
        job.server()
        _, http = silos(job)
        job.device(program, http)
        assert job.wait() == [0] * 4, [job.said(name) for name in ("server", "silo-1", "silo-2", "device")]
        assert [record["full"] for record in job.history] == [3] * 10
        assert job.history[-1]["evaluate"]["accuracy"] > 0.85
        model = load_file(tmp_path / "silo-1/state/model.safetensors")
        # Tensors of one size lie in the order of their names.
        stored = np.fromfile(tmp_path / "device/model.bin", "<f4")
        assert np.array_equal(stored, np.concatenate([model["bias"], model["weight"].reshape(-1)]))


def test_misra_finds_only_the_listed_deviations() -> None:
    done = subprocess.run(["make", "misra"], cwd=EXAMPLE, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_a_device_in_cpp_trains_to_complete(program_in_cpp: Path, tmp_path: Path) -> None:
    """The silos in Python get encoded models, which this client does not know."""
    with federation(tmp_path, rounds={"total": 3}, compression={"updates": "Int8", "model": "Int8"}) as job:
        job.server()
        _, http = silos(job)
        job.device_in_cpp(program_in_cpp, http)
        assert job.wait() == [0] * 4, job.said("device")
        assert [record["full"] for record in job.history] == [3] * 3
        assert job.said("device").endswith("the job is complete\n")


def test_a_slow_device_sends_what_it_has_when_time_runs_out(program: Path, tmp_path: Path) -> None:
    with federation(tmp_path, rounds={"total": 2, "timeoutSeconds": 8, "graceSeconds": 4}) as job:
        job.server()
        _, http = silos(job)
        job.device(program, http, "--pause", "200")
        assert job.wait() == [0] * 4, job.said("device")
        assert [(record["full"], record["partial"]) for record in job.history] == [(2, 1)] * 2


@pytest.mark.parametrize("built", ["program", "program_for_arm"])
def test_a_device_on_battery_declines_until_it_has_power(
    request: pytest.FixtureRequest, built: str, tmp_path: Path
) -> None:
    program: Path = request.getfixturevalue(built)
    (tmp_path / "AC").mkdir()
    (tmp_path / "AC/online").write_text("0\n")
    rounds = {"total": 2, "quorum": 3, "maxConsecutiveAbandoned": 1000}
    with federation(tmp_path, rounds=rounds) as job:
        job.server()
        device = job.device(program, job.addresses()[1])
        silos(job)
        job.until(device, "declined: on battery")
        (tmp_path / "AC/online").write_text("1\n")
        assert job.wait() == [0] * 4, job.said("device")
        assert [record["full"] for record in job.history if record["outcome"] == "Committed"] == [3] * 2


async def test_a_job_goes_on_whatever_happens_to_a_device(program: Path, tmp_path: Path) -> None:
    """Another authority has signed its certificate. Then its first upload breaks off, it is frozen until a round has
    failed without it, and killed. When it is back, its disk is full."""
    with federation(tmp_path, rounds={"total": 3, "timeoutSeconds": 25}, evaluation={"everyRounds": 0}) as job:
        job.server()
        _, http = silos(job)
        stranger = job.device(program, http, "--tls", job.strange_identity("device"))
        job.until(stranger, "no session")
        stranger.kill()
        line = Shaped(http.removeprefix("https://"), Shape(mbit=2, cuts=(CUT,)))
        async with line.listening() as address:
            device = job.device(program, f"https://{address}", "--pause", "50")
            await asyncio.to_thread(job.until, device, "round 1: update accepted")
            assert line.broken == 1
            device.send_signal(signal.SIGSTOP)
            await asyncio.to_thread(wait_for, lambda: len(job.history) == 2, "the failed attempt")
            device.send_signal(signal.SIGCONT)
            await asyncio.to_thread(job.until, device, "round 2: update accepted")
            device.kill()
        job.device(program, http, "--out", "/dev/full")
        assert job.wait() == [0, 0, 0, -signal.SIGKILL, -signal.SIGKILL, 2], job.said("device")
        assert [(record["round"], record["full"]) for record in job.history] == [(1, 3), (2, 2), (2, 3), (3, 3)]
        assert job.said("device").endswith("/dev/full: the model cannot be written there\n")


def test_the_digest_of_data_of_any_length(program: Path) -> None:
    source = program.with_name("xxh3.c")
    library = source.with_suffix(".so")
    subprocess.run(["cc", "-std=c11", "-shared", "-fPIC", "-o", library, source], check=True)
    digest_of = ctypes.CDLL(str(library)).xxh3_128
    data = np.random.default_rng(0).bytes(5000)
    for length in (*range(1300), 2048, 2049, 5000):
        digest = ctypes.create_string_buffer(16)
        digest_of(data, ctypes.c_size_t(length), digest)
        assert digest.raw == xxhash.xxh3_128(data[:length]).digest(), length


def test_a_bad_file_is_named(program: Path, tmp_path: Path) -> None:
    (tmp_path / "data").write_text("3 17 0\n")
    options = ["--server", "https://localhost:1", "--server-name", "x", "--tls", "x", "--out", "x"]
    done = subprocess.run([program, *options, "--data", tmp_path / "data"], capture_output=True, text=True)
    assert done.returncode == 2
    assert done.stderr == f"{tmp_path}/data: has a line that is not a digit and 64 pixels from 0 to 16\n"


@pytest.mark.parametrize("label", ["200", "-1", "259", "three"])
def test_a_label_that_is_no_digit_is_refused_in_cpp(program_in_cpp: Path, label: str) -> None:
    done = subprocess.run(
        [program_in_cpp, "localhost:1", "x", "x", "x"],
        input=f"{label} {' '.join(['1'] * 64)}\n" * 10,
        capture_output=True,
        text=True,
        timeout=10,
    )
    assert done.returncode == 2
    assert done.stderr == "the input has a line that is not a digit and 64 pixels from 0 to 16\n"
