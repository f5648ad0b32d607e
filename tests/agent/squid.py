"""A real Squid on loopback, set up as in a hospital: it wants a password, inspects TLS, and allows one host name."""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from api.operator_process import until
from docs.text import ROOT, blocks
from tunnels import HOST
from umbel_cluster.ports import free_port

from umbel.wire import pki

PAGE = ROOT / "docs/silo/proxy.md"
(MANUAL,) = (block.text for block in blocks("text") if block.page == PAGE)
(EXTRACT_CA,) = (line[2:] for line in PAGE.read_text("utf-8").splitlines() if line.endswith("> hub-ca.pem"))
CONFIG = """\
http_port 127.0.0.1:{port} ssl-bump generate-host-certificates=on tls-cert={folder}/ca.crt tls-key={folder}/ca.key
sslcrtd_program /usr/lib/squid/security_file_certgen
sslcrtd_children 1 startup=1
acl first at_step SslBump1
ssl_bump peek first
ssl_bump bump all
auth_param basic program /usr/lib/squid/basic_ncsa_auth {folder}/passwords
acl known proxy_auth REQUIRED
acl allowed dstdomain -n {host}
http_access deny !known
http_access allow allowed
http_access deny all
hosts_file {folder}/hosts
visible_hostname proxy.example.org
pinger_enable off
cache deny all
pid_filename none
netdb_filename none
max_filedescriptors 1024
shutdown_lifetime 0 seconds
cache_log {folder}/cache.log
access_log stdio:{folder}/access.log
"""


class Squid:
    """Leads `HOST` to 127.0.0.1, for the user `silo`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._port = free_port()
        self._process: subprocess.Popen[bytes] | None = None

    def environment(self, password: str) -> dict[str, str]:
        proxy = f"http://silo:{password}@127.0.0.1:{self._port}"
        return {"https_proxy": proxy, "grpc_proxy": "", "no_proxy": "-", "SSL_CERT_FILE": str(self._folder / "ca.crt")}

    def start(self, password: str, lines: str = MANUAL) -> None:
        """Starts it anew. ``lines``: what its administrator has added for Umbel."""
        self.stop()
        folder = self._folder
        subprocess.run(["htpasswd", "-cbm", folder / "passwords", "silo", password], check=True, capture_output=True)
        config = CONFIG.format(port=self._port, folder=folder, host=HOST) + lines.replace("/etc/squid", str(folder))
        (folder / "squid.conf").write_text(config)
        log = folder / "cache.log"
        log.write_text("")
        for file in folder.iterdir():
            file.chmod(0o666)
        program = shutil.which("squid") or "/usr/sbin/squid"
        self._process = subprocess.Popen([program, "-N", "-n", f"umbel{self._port}", "-f", folder / "squid.conf"])
        until(lambda: "Accepting" in log.read_text(), "Squid listens", told=log.read_text)

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait()

    def refusals(self) -> int:
        return (self._folder / "access.log").read_text().count("/407 ")


@contextlib.contextmanager
def prepared(bundle: Path) -> Iterator[Squid]:
    """Squid gives up root, and then could not enter pytest's folders."""
    with tempfile.TemporaryDirectory(prefix="umbel-squid-") as name:
        folder = Path(name)
        pki.Authority.create(folder)
        (folder / "hosts").write_text(f"127.0.0.1 {HOST}\n")
        subprocess.run(["sh", "-c", EXTRACT_CA.replace("hospital-a.bundle", str(bundle))], cwd=folder, check=True)
        (folder / "access.log").touch()
        folder.chmod(0o755)
        squid = Squid(folder)
        try:
            yield squid
        finally:
            squid.stop()
