"""A client written in C trains beside silos in Python, over HTTPS, to Complete."""

import asyncio
import ctypes
import os
import secrets
import shutil
import signal
import subprocess
from pathlib import Path

import numpy as np
import pytest
import xxhash
from example_jobs.mixed import ARMHF, EXAMPLE, SANITIZERS, Federation, build, build_cpp, build_for_arm, federation
from needs import tool_is_missing
from process.harness import wait_for
from safetensors.numpy import load_file
from wire.lines import Shape, Shaped

from umbel.wire import umbel_pb2 as pb

pytestmark = [pytest.mark.process, pytest.mark.system]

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
        tool_is_missing("hack/setup-system has not found libraries for 32-bit ARM")
    return build_for_arm(tmp_path_factory.mktemp("arm") / "source")


def silos(job: Federation) -> tuple[str, str]:
    """Starts one silo over gRPC and one over HTTP. Returns both addresses."""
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


def test_devices_with_the_key_of_one_pool_train_to_complete(program: Path, tmp_path: Path) -> None:
    rounds, privacy = {"total": 2, "updates": 3, "quorum": 3}, {"minCohort": 3, "allowSmallCohort": True}
    with federation(tmp_path, silos=None, pool={"name": "phones"}, rounds=rounds, privacy=privacy) as job:
        job.server()
        job.devices(program, job.addresses()[1], "phones", 3)
        assert job.wait() == [0] * 4, job.said("device-0")
        assert [record["full"] for record in job.history] == [3] * 2
        assert job.history[-1]["evaluate"]["accuracy"] > 0.7


def test_its_memory_is_the_model_one_update_and_a_mebibyte(tmp_path: Path) -> None:
    """Built for a model of 2 MB, so that no third copy hides in the rest. The examples grow too, and do not count."""
    pixels, stack = 50_000, 256 * 1024
    source = shutil.copytree(EXAMPLE, tmp_path / "source", ignore=shutil.ignore_patterns("*.o", "umbel-client"))
    (source / "data.h").write_text((EXAMPLE / "data.h").read_text().replace("PIXELS = 64", f"PIXELS = {pixels}"))
    subprocess.run(["make", f"CFLAGS=-Wstack-usage={stack}"], cwd=source, check=True)
    _, data, zeros, *_ = subprocess.check_output(["size", source / "umbel-client"]).splitlines()[1].split()
    model, larger_examples = 40 * (pixels + 1), 2401 * 4 * (pixels - 64)
    assert 2 * model < int(data) + int(zeros) - larger_examples < 2 * model + 2**20
    called = subprocess.check_output(["nm", "--undefined-only", *source.glob("*.o")], text=True).split()
    assert not {"malloc", "calloc", "realloc", "mmap", "mmap64"} & set(called)


def test_its_reader_withstands_damaged_messages(program: Path, tmp_path: Path) -> None:
    """With UMBEL_TEST_RANDOM=1 it tries new ones, and 50 times as many."""
    weight = pb.Tensor(name="weight", dtype="float32", shape=[64, 10], offset=40)
    layout = pb.Layout(tensors=[pb.Tensor(name="bias", dtype="float32", shape=[10]), weight])
    config, long = '{"epochs": 2, "batchSize": 1.5, "learningRate": 0.1}', "x" * 128
    welcome = pb.Welcome(job=long, config_json=config, model_layout=layout, update_layout=layout)
    welcome.noise_json = '{"max_participations": 3}'
    samples = [
        pb.ServerMessage(welcome=welcome),
        pb.ServerMessage(task=pb.Task(phase=pb.TRAIN, round=2**64 - 1, model_digest=long, seconds_left=9)),
        pb.ServerMessage(finished=pb.Finished(outcome="Complete", reason=long, has_model=True, model_digest=long)),
        pb.ServerMessage(refused=pb.Refused(reason=pb.COME_BACK, message=long, seconds=3)),
        pb.Ack(code=pb.REJECTED, reason=pb.MALFORMED),
    ]
    objects = [program.with_name(f"{name}.o") for name in ("protobuf", "reading", "layout")]
    fuzz, source = tmp_path / "fuzz", Path(__file__).with_name("c") / "fuzz.c"
    subprocess.run(["cc", "-g", *SANITIZERS, "-I", program.parent, "-o", fuzz, source, *objects, "-lm"], check=True)
    seed, count = (secrets.randbits(31), 1_000_000) if os.environ.get("UMBEL_TEST_RANDOM") else (1, 20_000)
    welcomed = [
        int(subprocess.check_output([fuzz, str(seed), str(count)], input=sample.SerializeToString()))
        for sample in samples
    ]
    assert 0 < welcomed[0] < count  # the damage gets as far as the layouts


def test_misra_finds_only_the_listed_deviations() -> None:
    done = subprocess.run(["make", "misra"], cwd=EXAMPLE, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")  # findings across files do not change the exit status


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
    subprocess.run(["cc", "-std=c23", "-shared", "-fPIC", "-o", library, source], check=True)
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
