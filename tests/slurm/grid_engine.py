"""A Grid Engine site of one node, as plain processes on loopback. Its programs are Debian's."""

import contextlib
import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from umbel_cluster.ports import free_port
from umbel_slurm.processes import PATH, Daemons, until

PROGRAMS = Path("/usr/lib/gridengine")
TEMPLATES = Path("/usr/share/gridengine")
BOOTSTRAP = """\
admin_user         none
default_domain     none
ignore_fqdn        false
spooling_method    classic
spooling_lib       libspoolc
spooling_params    {common};{spool}
binary_path        {root}/bin
qmaster_spool_dir  {spool}
security_mode      none
listener_threads   2
worker_threads     2
scheduler_threads  1
"""
AT_ONCE = {"schedule_interval": "0:0:1", "flush_submit_sec": "1", "flush_finish_sec": "1", "load_formula": "slots"}
REPORTS = {"load_report_time": "00:00:01"}
QUEUE = {"qname": "all.q", "hostlist": "localhost", "load_thresholds": "NONE", "pe_list": "NONE", "slots": "2"}


class GridEngine:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._common, self._spool = folder / "default/common", folder / "default/spool"
        master, node = (free_port() for _ in range(2))
        self._environment = {
            **{"SGE_ROOT": str(folder), "SGE_CELL": "default", "SGE_ND": "1", "LD_LIBRARY_PATH": str(PROGRAMS)},
            **{"SGE_QMASTER_PORT": str(master), "SGE_EXECD_PORT": str(node), "PATH": f"{PROGRAMS}:{PATH}"},
        }
        commands = {name: [str(PROGRAMS / name)] for name in ("sge_qmaster", "sge_execd")}
        self._daemons = Daemons(folder, commands, self._environment, "UMBEL_GRID_ENGINE")

    def start(self) -> None:
        self._configure()
        self._daemons.start("sge_qmaster")
        until(lambda: self._answers("qconf", "-sh"), "Grid Engine's master")
        self.run("qconf", "-as", "localhost")
        self._change("-ssconf", "-Msconf", AT_ONCE)
        self._daemons.start("sge_execd")
        until(lambda: "lx-" in self.run("qhost"), "Grid Engine's node")
        self._change("-sq", "-Aq", QUEUE)

    def stop(self) -> None:
        self._daemons.stop("sge_execd")
        self._daemons.stop("sge_qmaster")

    def run(self, *command: str | Path, folder: Path | None = None) -> str:
        done = subprocess.run(command, env=self._environment, cwd=folder, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"{command}: {done.stderr or done.stdout}"
        return done.stdout

    def submit(self, folder: Path, *words: str) -> str:
        """Returns the job's number. ``words``: the arguments of `qsub`."""
        (number,) = re.findall(r"Your job (\d+) ", self.run("qsub", *words, folder=folder))
        return str(number)

    def ended(self, job: str) -> bool:
        return re.search(rf"^ *{job} ", self.run("qstat", "-u", "*"), re.MULTILINE) is None

    def _answers(self, *command: str) -> bool:
        with contextlib.suppress(AssertionError):
            return bool(self.run(*command))
        return False

    def _configure(self) -> None:
        self._common.mkdir(parents=True)
        (self._spool / "job_scripts").mkdir(parents=True)
        (self._folder / "nodes").mkdir()
        (self._folder / "bin").mkdir()
        (self._folder / "util").symlink_to(TEMPLATES / "util")
        architecture = subprocess.run([TEMPLATES / "util/arch"], capture_output=True, text=True, check=True)
        (self._folder / "bin" / architecture.stdout.strip()).symlink_to(PROGRAMS)
        where = {"root": self._folder, "common": self._common, "spool": self._spool}
        (self._common / "bootstrap").write_text(BOOTSTRAP.format(**where))
        (self._common / "act_qmaster").write_text("localhost\n")
        (self._common / "host_aliases").write_text(f"localhost {socket.gethostname()}\n")
        usual = (TEMPLATES / "default-configuration").read_text()
        own = {"execd_spool_dir": str(self._folder / "nodes"), "min_uid": "0", "min_gid": "0"} | REPORTS
        (self._folder / "configuration").write_text(_changed(usual, own))
        self.run("spoolinit", "classic", "libspoolc", f"{self._common};{self._spool}", "init")
        resources = TEMPLATES / "util/resources"
        for words in (
            ("configuration", self._folder / "configuration"),
            ("complexes", resources / "centry"),
            ("usersets", resources / "usersets"),
            ("managers", self.run("id", "-un").strip()),
        ):
            self.run("spooldefaults.bin", *words)

    def _change(self, show: str, write: str, settings: dict[str, str]) -> None:
        """Writes what `qconf` shows, with other ``settings``."""
        file = self._folder / f"settings{write}"
        file.write_text(_changed(self.run("qconf", show), settings))
        self.run("qconf", write, file)


def _changed(text: str, settings: dict[str, str]) -> str:
    for name, value in settings.items():
        text, found = re.subn(rf"^{name}\s.*$", f"{name} {value}", text, flags=re.MULTILINE)
        assert found == 1, name
    return text


@contextlib.contextmanager
def running(folder: Path) -> Iterator[GridEngine]:
    site = GridEngine(folder)
    try:
        site.start()
        yield site
    finally:
        site.stop()
