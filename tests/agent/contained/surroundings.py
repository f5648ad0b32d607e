"""Prints what the code in a container can see and do, as JSON. Its arguments are HOST:PORT of a listener on the machine
and the path of a file there, both of which the test has made."""

import json
import os
import socket
import sys
from pathlib import Path


def can_write(folder):
    try:
        Path(folder, "written").touch()
    except OSError:
        return False
    return True


def can_connect(address):
    host, port = address.split(":")
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port))) == 0


status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
shared = os.statvfs("/dev/shm")
seen = {
    "uid": os.getuid(),
    "capabilities": int(status["CapEff"], 16) | int(status["CapPrm"], 16),
    "gains no privileges": status["NoNewPrivs"].strip() == "1",
    "writable": [folder for folder in ("/", "/app", "/data", "/tmp", "/run/umbel/state") if can_write(folder)],
    "data": Path("/data/rows.csv").read_text(),
    "sees the machine's file": os.path.exists(sys.argv[2]),
    "interfaces": [name for _, name in socket.if_nameindex()],
    "reaches the machine": can_connect(sys.argv[1]),
    "shared MiB": shared.f_blocks * shared.f_frsize >> 20,
    "localhost": socket.gethostbyname("localhost"),
    "variables": dict(os.environ),
    "working directory": os.getcwd(),
}
print(json.dumps(seen))
