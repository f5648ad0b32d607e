"""macOS and Windows, as far as Linux can play them: the names that they lack are removed from Python."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from .harness import Run, manifest

pytestmark = pytest.mark.process

# Python runs this at the start of every process. `sys.platform` differs only for Umbel's modules, since the standard
# library and compiled packages would look for files of the other system.
AS_ON_MACOS = """
import os, resource, select, signal, socket, subprocess, sys

socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
LINUX_ONLY = {
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK SO_PEERCRED SOCK_CLOEXEC SOCK_NONBLOCK MSG_MORE",
    os: "memfd_create MFD_CLOEXEC pidfd_open sched_getaffinity sched_setaffinity O_TMPFILE O_PATH O_DIRECT pipe2 "
    "fdatasync posix_fadvise posix_fallocate copy_file_range splice eventfd getrandom",
    signal: "pidfd_send_signal sigwaitinfo sigtimedwait SIGRTMIN SIGRTMAX SIGPWR",
    select: "epoll",
    resource: "prlimit RUSAGE_THREAD",
}
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)
sys.modules.pop("selectors")  # it has chosen epoll
os.process_cpu_count = os.cpu_count  # it has chosen sched_getaffinity
subprocess._USE_VFORK = False  # so the fork handlers of libraries run
os.environ["GRPC_POLL_STRATEGY"] = "poll"

def truncate_once(descriptor, size, truncate=os.ftruncate):
    if os.readlink(f"/proc/self/fd/{descriptor}").startswith("/dev/shm/") and os.fstat(descriptor).st_size:
        raise OSError(22, "shared memory gets its size only once")
    truncate(descriptor, size)

os.ftruncate = truncate_once


class System(type(sys)):
    @property
    def platform(self):
        asking = sys._getframe(1).f_globals.get("__package__") or ""
        return "darwin" if asking.startswith("umbel") else "linux"


sys.__class__ = System
"""

# The frameworks' own imports are not Umbel's concern, and take long. Modules that need one are imported up to there.
IMPORT_ALL = """
import importlib, pathlib, sys
import umbel, umbel_operator

FRAMEWORKS = {"torch", "jax", "keras", "lightning", "transformers", "opacus", "flwr", "mlflow", "dask", "distributed"}


class Missing:
    def find_spec(name, path, target=None):
        if name in FRAMEWORKS:
            raise ModuleNotFoundError(name=name)


sys.meta_path.insert(0, Missing)
for package in (umbel, umbel_operator):
    root = pathlib.Path(package.__file__).parent
    for file in sorted(root.rglob("*.py")):
        name = ".".join(file.relative_to(root.parent).with_suffix("").parts).removesuffix(".__init__")
        try:
            importlib.import_module(name)
            print(name)
        except ModuleNotFoundError as error:
            if error.name.startswith("umbel"):
                raise
"""


@pytest.fixture
def as_on_macos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "sitecustomize.py").write_text(AS_ON_MACOS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)


@pytest.mark.usefixtures("as_on_macos")
def test_every_module_is_imported_without_the_names_of_linux() -> None:
    code = f"import socket; assert not hasattr(socket, 'TCP_KEEPIDLE')\n{IMPORT_ALL}"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert {"umbel.wire.http.listener", "umbel_operator.agent.outlet.forwarding"} <= set(done.stdout.split())


@pytest.mark.usefixtures("as_on_macos")
def test_a_job_runs_without_the_names_of_linux(run: Run) -> None:
    run.start(manifest(rounds={"total": 1}, server={"transports": ["http", "grpc"]})).complete()
    assert run.committed() == [1]


@pytest.mark.usefixtures("as_on_macos")
def test_a_preflight_starts_its_processes_without_the_fork_handlers_of_grpc(run: Run) -> None:
    run.start(manifest(rounds={"total": 1}, preflight=True)).complete()
    assert "_posix.cc" not in run.client_log("silo-1")


def test_on_linux_the_users_code_keeps_the_fork_handlers_of_grpc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)
    code = "import os, umbel.wire.grpc.credentials; assert 'GRPC_ENABLE_FORK_SUPPORT' not in os.environ"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.usefixtures("as_on_macos")
def test_shared_memory_can_grow() -> None:
    code = "from umbel.client.channel.memory import *\n"
    code += "d = Shared.create().private; grow(d, 8); grow(d, 2**20); view(d, 2**20)[:] = 1"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_on_windows_one_line_says_to_use_wsl() -> None:
    code = "import sys; sys.modules['fcntl'] = None; from umbel.cli.start import main; main()"
    done = subprocess.run([sys.executable, "-c", code, "run", "job.yaml"], capture_output=True, text=True, check=False)
    assert done.returncode == 2
    (line,) = done.stderr.splitlines()
    assert "WSL" in line
