"""What `umbel.common.imports` leaves out or puts off is there when somebody needs it."""

import subprocess
import sys
from pathlib import Path


def python(code: str, **environment: str) -> str:
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, env=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_the_standard_library_is_left_as_it_is() -> None:
    code = """
import ssl
from asyncio.sslproto import SSLProtocol
before = dict(vars(SSLProtocol)), dict(vars(ssl.SSLContext))
from umbel.cli.main import run
run(["client", "--help"])
import umbel.wire.http.transport
assert (dict(vars(SSLProtocol)), dict(vars(ssl.SSLContext))) == before
assert not ssl.SSLContext.__subclasses__()
"""
    python(code)


def test_a_module_can_be_imported_without_running_its_packages_init(tmp_path: Path) -> None:
    (tmp_path / "outer/inner").mkdir(parents=True)
    for package in ("outer", "outer/inner"):
        (tmp_path / package / "__init__.py").write_text("raise ImportError('the rest')")
    (tmp_path / "outer/inner/part.py").write_text("import outer.inner.other\nfound = outer.inner.other.found")
    (tmp_path / "outer/inner/other.py").write_text("found = 7")
    code = """
from umbel.common.imports import without_rest_of
without_rest_of("outer", "outer.inner")
from outer.inner import part
print(part.found)
"""
    assert python(code, PYTHONPATH=str(tmp_path)) == "7"


def test_the_control_plane_imports_one_client_of_kubernetes() -> None:
    code = """
import sys
from umbel.cli.main import run
run(["hub", "--help"])
from umbel_operator.kube.kubeconfig import Access
from umbel_operator.kube import connection
from umbel_operator.hub import main
connection._client(Access("https://127.0.0.1:1"))
print([name for name in ("requests", "urllib3", "kubernetes.config") if name in sys.modules])
"""
    assert python(code).splitlines()[-1] == "[]"
