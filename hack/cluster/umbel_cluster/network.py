"""A cluster's network namespace: a node address, a bridge for pods, a veth link to every other cluster."""

import contextlib
import os
import re
import subprocess
from pathlib import Path

from .layout import Layout
from .tools import ClusterError, installed

BRIDGED = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")


def load_modules() -> None:
    """Runs on the host. Loads br_netfilter, which pods on one bridge need to reach Services."""
    if not BRIDGED.exists():
        _run("modprobe", "br_netfilter")


def prepare(own: Layout) -> None:
    """Runs in the namespace. Sets up the node's address, a default route, and NAT from pods to other nodes."""
    _run("ip", "link", "set", "lo", "up")
    _run("ip", "link", "add", "node0", "type", "bridge")
    _run("ip", "address", "add", f"{own.node_ip}/32", "dev", "node0")
    _run("ip", "link", "set", "node0", "up")
    # A Service's address is rewritten only after a route for it was found.
    _run("ip", "route", "add", "default", "dev", "node0", "src", own.node_ip)
    for setting in (Path("/proc/sys/net/ipv4/ip_forward"), BRIDGED):
        setting.write_text("1")
    _run("iptables", "-t", "nat", "-A", "POSTROUTING", "-s", own.pods, "-o", "peer+", "-j", "MASQUERADE")


def connect(own: Layout, own_pid: int, other: Layout, other_pid: int) -> None:
    """Runs on the host. Links two clusters' namespaces with a veth pair, which disappears with either of them."""
    mine, theirs = f"peer{other.number}", f"peer{own.number}"
    with contextlib.suppress(ClusterError):  # the kernel may not have removed an earlier cluster's link yet
        _run("ip", "link", "delete", theirs, inside=other_pid)
    _run(
        *("ip", "link", "add", mine, "netns", str(own_pid), "type", "veth"),
        *("peer", "name", theirs, "netns", str(other_pid)),
    )
    for pid, device, here, there in (own_pid, mine, own, other), (other_pid, theirs, other, own):
        _run("ip", "link", "set", device, "up", inside=pid)
        _run("ip", "route", "add", f"{there.node_ip}/32", "dev", device, "src", here.node_ip, inside=pid)


def disconnect(pid: int) -> None:
    """Runs on the host. Deletes the links of the namespace of `pid` to other clusters."""
    for device in re.findall(r"\bpeer\d+", Path(f"/proc/{pid}/net/dev").read_text()):
        _run("ip", "link", "delete", device, inside=pid)


def has(pid: int) -> bool:
    """Whether the process still holds its namespace."""
    with contextlib.suppress(OSError):
        os.readlink(f"/proc/{pid}/ns/net")
        return True
    return False


def enter(pid: int, argv: list[str]) -> list[str]:
    """Wraps a command to run in the network namespace of `pid`."""
    return [installed("nsenter"), f"--net=/proc/{pid}/ns/net", "--", *argv]


def _run(program: str, *args: str, inside: int | None = None) -> None:
    argv = [installed(program), *args]
    done = subprocess.run(enter(inside, argv) if inside else argv, capture_output=True, text=True)
    if done.returncode:
        raise ClusterError(f"{program} {' '.join(args)}: {done.stderr.strip()}")
