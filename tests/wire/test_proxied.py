"""A member whose site allows connections only through a proxy."""

import os
import sys
from urllib.parse import urlsplit

import pytest
from behind_a_proxy import URL, only_way_out

from .cohort import MALLORY
from .deployment import Deployment
from .speaking import SERVER_NAME, UID

pytestmark = [
    pytest.mark.process,
    pytest.mark.system,
    pytest.mark.skipif(os.geteuid() != 0, reason="makes a network namespace, which only root may"),
]

HUB = "hub.example.org"
ASK = """
import asyncio, sys
from pathlib import Path
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.registry import transport_for

async def ask(url, name, uid, *files):
    connection = await transport_for(url).connect(url, Credentials(*map(Path, files)), name)
    try:
        print(pb.AckCode.Name((await connection.put_evaluation(pb.Evaluation(job_uid=uid))).code))
    finally:
        await connection.close()

asyncio.run(ask(*sys.argv[1:]))
"""


def test_a_client_takes_the_proxy_that_its_environment_names(server: Deployment, scheme: str) -> None:
    credentials = server.credentials(MALLORY)
    port = urlsplit(server.url).port or 0
    files = [credentials.certificate, credentials.key, credentials.authorities]
    words = [sys.executable, "-c", ASK, f"{scheme}://{HUB}:8443", SERVER_NAME, UID, *files]
    with only_way_out({f"{HUB}:8443": ("127.0.0.1", port)}) as inside:
        done = inside.run(words, HTTPS_PROXY=URL)
    assert done.returncode == 0, done.stderr
    assert inside.asked == [f"{HUB}:8443"]
