"""Input past a limit is refused with one message, by a process that has little memory and CPU time."""

import gzip
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from commands import umbel

pytestmark = pytest.mark.process

MIB = 2**20
# RLIMIT_DATA leaves out the libraries' code, and address space that is only reserved.
CAPPED = """
import resource, sys
resource.setrlimit(resource.RLIMIT_DATA, (600 << 20, 600 << 20))
resource.setrlimit(resource.RLIMIT_CPU, (20, 20))
"""
COMMAND = "from umbel.cli.main import main; main()"
# The step of `umbel build` that searches the folder. The command itself first needs a builder.
SELECTION = """
from pathlib import Path
from umbel.errors import CliError
from umbel.images.selection import select_files
from umbel.job import load
try:
    select_files(Path("job/Containerfile"), load(Path("job/job.yaml")))
except CliError as error:
    print(error, file=sys.stderr)
    sys.exit(2)
"""
ALIASES = "a0: &a0 [1, 1]\n" + "".join(f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 40))
YAML_FAULTS = {
    "deep": ("a: " + "[" * 100_000, "is nested too deeply"),
    "aliases": (ALIASES, "MiB with its aliases written out"),
}
YAML_COMMANDS = {
    "manifest": "run bad.yaml --dry-run",
    "site file": "agent check --site bad.yaml",
    "invitation": "agent join bad.yaml --state-dir state",
    "table settings": "table job/data/examples-1.csv --settings bad.yaml",
    "kubeconfig": "status my-job --kubeconfig bad.yaml",
}


@pytest.fixture(autouse=True)
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    umbel("new", "job", "--template=numpy")


def refusal(command: str = "", code: str = COMMAND) -> str:
    environment = os.environ | {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}  # each thread has buffers
    words = [sys.executable, "-c", CAPPED + code, *command.split()]
    done = subprocess.run(words, capture_output=True, text=True, env=environment, check=False)
    assert done.returncode == 2, done.stderr
    (line,) = done.stderr.splitlines()
    return line


def write_sparse(name: str, size: int) -> None:
    with Path(name).open("wb") as file:
        file.truncate(size)


@pytest.mark.parametrize("kind", YAML_COMMANDS)
def test_a_large_yaml_file(kind: str) -> None:
    write_sparse("bad.yaml", 4096 * MIB)
    assert f"bad.yaml: is larger than {16 if kind == 'kubeconfig' else 1} MiB" in refusal(YAML_COMMANDS[kind])


@pytest.mark.parametrize("fault", YAML_FAULTS)
@pytest.mark.parametrize("kind", YAML_COMMANDS)
def test_a_small_yaml_file_with_a_large_content(kind: str, fault: str) -> None:
    text, message = YAML_FAULTS[fault]
    Path("bad.yaml").write_text(text)
    assert message in refusal(YAML_COMMANDS[kind])


def test_aliases_in_the_metadata_of_a_valid_manifest() -> None:
    manifest = Path("job/job.yaml")
    extra = "".join(f"    {line}\n" for line in ALIASES.splitlines())
    manifest.write_text(manifest.read_text().replace("metadata:\n", f"metadata:\n  annotations:\n{extra}"))
    assert "with its aliases written out" in refusal("run job --dry-run")


def test_large_simulation_settings() -> None:
    write_sparse("job/simulation.yaml", 4096 * MIB)
    assert "simulation.yaml: is larger than 1 MiB" in refusal("simulate job")


def test_a_large_trace() -> None:
    write_sparse("job/devices.csv", 4096 * MIB)
    Path("job/simulation.yaml").write_text("device: {trace: devices.csv}")
    assert "devices.csv: is larger than 64 MiB" in refusal("simulate job")


@pytest.mark.parametrize(
    ("start", "piece", "message"),
    [
        (b"a,b\n", b"1", "a line is longer than 16 MiB"),
        (b'a,b\n1,"', b"a line of a note\n", "row 2 is longer than 16 MiB"),
        (b"a," * 1_000_000 + b"a\n", b"\n", "line 1 has more than 1,000,000 columns"),
    ],
    ids=["line", "open quote", "columns"],
)
def test_a_compressed_table(start: bytes, piece: bytes, message: str) -> None:
    one_mib = gzip.compress(piece * (MIB // len(piece)))
    Path("table.csv.gz").write_bytes(gzip.compress(start) + one_mib * 1000)  # gzip reads members in a row as one
    assert message in refusal("table table.csv.gz")


@pytest.mark.parametrize(
    ("fill", "message"),
    [
        (lambda: write_sparse("job/large.py", 201 * 2**30), "more than 200 GiB"),
        (lambda: Path("job", *"a" * 102).mkdir(parents=True), "more than 100 folders deep"),
    ],
    ids=["size", "depth"],
)
def test_the_folder_of_a_build(fill: Callable[[], None], message: str) -> None:
    fill()
    assert message in refusal(code=SELECTION)
