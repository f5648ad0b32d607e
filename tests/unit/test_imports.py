"""What `umbel.imports` leaves out or puts off is there when somebody needs it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from umbel.wire import pki


def python(code: str, **environment: str) -> str:
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, env=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


AUTHORITIES = """
import socket, ssl
from umbel.imports import without_authorities

read = lambda context: context.cert_store_stats()["x509"]
with without_authorities():
    contexts = [ssl.create_default_context() for _ in range(2)]
assert [*map(read, contexts)] == [0, 0]
for context in contexts:
    context.check_hostname = False
contexts[0].wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO())  # as asyncio does it
assert [*map(read, contexts)] == [1, 0]
contexts[1].wrap_socket(socket.socket(), do_handshake_on_connect=False)
assert [*map(read, contexts)] == [1, 1]
assert read(ssl.create_default_context()) == 1, "one that is made later"
"""


def test_public_authorities_are_read_for_the_first_connection(tmp_path: Path) -> None:
    pki.Authority.create(tmp_path)
    python(AUTHORITIES, SSL_CERT_FILE=str(tmp_path / "ca.crt"), SSL_CERT_DIR=str(tmp_path / "none"))


def test_a_module_can_be_imported_without_running_its_packages_init(tmp_path: Path) -> None:
    (tmp_path / "outer/inner").mkdir(parents=True)
    for package in ("outer", "outer/inner"):
        (tmp_path / package / "__init__.py").write_text("raise ImportError('the rest')")
    (tmp_path / "outer/inner/part.py").write_text("import outer.inner.other\nfound = outer.inner.other.found")
    (tmp_path / "outer/inner/other.py").write_text("found = 7")
    code = """
from umbel.imports import without_rest_of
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
from umbel_operator import access, connection
from umbel_operator.hub import main
connection._client(access.Access("https://127.0.0.1:1"))
print([name for name in ("requests", "urllib3", "kubernetes.config") if name in sys.modules])
"""
    assert python(code).splitlines()[-1] == "[]"
