"""What holds for all tests."""

import gc
import os
import signal
from collections.abc import Generator, Iterator

import pytest
from hypothesis import HealthCheck, settings
from umbel_cluster.api import Api, serving

pytest_plugins = ["clusters", "selection"]
pytest.register_assert_rewrite("tests.cluster.pods", "tests.e2e.run_job")

# Neither an example nor making one up is timed: that depends on what else the machine does. Fixtures that are made once
# for all examples of a test are meant so. The examples are the same in every run, unless others are asked for.
# UMBEL_TEST_EXAMPLES asks for a longer run of the tests that do not set their own number.
settings.register_profile(
    "umbel",
    derandomize="UMBEL_TEST_RANDOM" not in os.environ,
    max_examples=int(os.environ.get("UMBEL_TEST_EXAMPLES") or 50),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
)
settings.load_profile("umbel")


@pytest.fixture(scope="session")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    """One API server for each worker and the whole session. Every test makes its own namespaces."""
    with serving(tmp_path_factory.mktemp("api")) as started:
        yield started


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Keeps the garbage collector from scanning the imported modules repeatedly, during collection and afterwards."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        # `federate` searches the heap, and would not see frozen objects such as a test module's globals.
        if not any(item.get_closest_marker("frameworks") for item in session.items):
            gc.collect()
            gc.freeze()


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """CI shows a failure at once, because a run that is cut off never prints its summary."""
    if report.failed and os.environ.get("CI") and "PYTEST_XDIST_WORKER" not in os.environ:
        print(f"\nFAILED {report.nodeid}", *report.longreprtext.splitlines()[-20:], sep="\n", flush=True)


# A shell that starts the tests in the background has them ignore Ctrl-C, and every program inherits that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# A mirror of Hugging Face may ask for a timeout of years, but httpx2 raises OverflowError beyond 24 days.
if int(os.environ.get("HF_HUB_ETAG_TIMEOUT") or 0) > 86_400:
    os.environ["HF_HUB_ETAG_TIMEOUT"] = "86400"
