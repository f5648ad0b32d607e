"""Calls the hub's API server for a caller that is not asynchronous, or that has an event loop of its own, as a notebook
does."""

import asyncio
import contextlib
import contextvars
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from umbel.errors import CliError
from umbel_operator.cli.hub_labels import find_hub_labels
from umbel_operator.kube import ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError, default_kubeconfig, in_pod, may_exist


class BlockingHub:
    """One hub. It stays the same if the kubeconfig's current context is changed later."""

    def __init__(self, kubeconfig: Path | None, context: str | None) -> None:
        self._paths = (kubeconfig,) if kubeconfig else default_kubeconfig()
        self._context = context
        self.kubeconfig = kubeconfig
        self._in_pod = not (kubeconfig or context or may_exist(self._paths[0])) and in_pod()

    def call[Result](self, work: Callable[[Kube], Awaitable[Result]]) -> Result:
        """Runs ``work`` in a thread with its own event loop. Ctrl-C cancels it, and is raised once it has cleaned up.
        Raises CliError for errors of the API server or the kubeconfig."""
        cancel: Future[Callable[[], object]] = Future()

        async def run() -> Result:
            task = asyncio.ensure_future(self._connected(work))
            cancel.set_result(lambda: task.get_loop().call_soon_threadsafe(task.cancel))
            return await task

        with ThreadPoolExecutor(1, "umbel.submit") as thread:
            # A notebook finds the cell for a thread's output in the context.
            outcome = thread.submit(contextvars.copy_context().run, lambda: asyncio.run(run()))
            try:
                return outcome.result()
            except BaseException:
                with contextlib.suppress(RuntimeError):  # the loop is closed: the work has ended by itself
                    cancel.result()()
                raise

    async def _connected[Result](self, work: Callable[[Kube], Awaitable[Result]]) -> Result:
        try:
            kube = Kube.in_cluster() if self._in_pod else Kube.from_kubeconfig(self._paths, self._context)
            kube.find_labels = find_hub_labels
            try:
                self._context = kube.access.context
                return await work(kube)
            except ApiError as error:
                raise CliError(_explain_error(error, kube.access.server)) from None
            finally:
                await kube.close()
        except AccessError as error:
            raise CliError(
                f"no access to a hub: {error}; specify its kubeconfig or context, or set KUBECONFIG"
            ) from None


def _explain_error(error: ApiError, server: str) -> str:
    remedies = {
        0: "check the network, and that the kubeconfig's context is the hub's",
        400: "correct the manifest, or ask whether the hub is as new as this version of Umbel",
        401: "log in again, or renew the kubeconfig's credentials",
        403: "ask the hub's administrator for the role umbel-job-author in the job's namespace",
        404: "check that this cluster is the hub, and that the namespace exists",
        422: "correct the manifest",
    }
    return f"the hub's API server {server}: {error}; {remedies.get(error.status, 'try again')}"
