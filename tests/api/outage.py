"""An outage of the API server that a waiting command cannot miss."""

import contextlib
import io

from process.harness import wait_for
from umbel_cluster.api import Api


def restart_once_noticed(api: Api) -> None:
    """Keeps the API server down until this process has said so. A quick restart can fall between two requests."""
    with contextlib.redirect_stderr(io.StringIO()) as said:
        api.kill("apiserver")
        try:
            wait_for(lambda: "API server is unavailable" in said.getvalue(), "the notice of the outage")
        finally:
            api.start("apiserver")
