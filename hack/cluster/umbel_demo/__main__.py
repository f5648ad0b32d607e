"""python -m umbel_demo up|down FOLDER [--VARIABLE=VALUE ...]: what `make demo` and `make demo-down` run."""

import contextlib
import fcntl
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode

from umbel_cluster import cluster
from umbel_cluster.tools import ClusterError

from . import federation, jobs, ownership, prometheus, publishing
from .arguments import Arguments, parse
from .target import Kubernetes, Registry
from .workspace import Workspace, command, forget_builder_settings, read_kubeconfig, save_kubeconfig

GRAPH = "/classic/graph?" + urlencode({"g0.expr": "fl_federatedjob_model_loss", "g0.tab": 1})
BEGAN = time.monotonic()


def main() -> None:
    try:
        given = parse(sys.argv[1:])
        workspace = Workspace(given.folder.absolute(), given.naming_the_cluster)
        with alone():
            workspace.check()
            try:
                (up if given.command == "up" else down)(given, workspace)
            finally:
                workspace.give_to_user()
    except ClusterError as error:
        sys.exit(f"demo: {error}")
    except KeyboardInterrupt:
        sys.exit("demo: interrupted; the same command goes on from here")


def up(given: Arguments, workspace: Workspace) -> None:
    forget_builder_settings()
    if given.kubeconfig and given.registry:
        own, registry, kubeconfig = None, given.registry, read_kubeconfig(given.kubeconfig)
        with reached(given.kubeconfig, kubeconfig) as kube:
            ownership.check(kube)
        say(f"building the images, and pushing them to {registry.prefix}")
        images = publishing.on_release(registry) if registry.release else publishing.to_users_registry(registry)
        kube = workspace.create(kubeconfig)
    else:
        say(f"starting the cluster {given.cluster} and its registry")
        own = cluster.up(given.cluster)
        registry, kube = Registry(own.registry, plain_http=True), workspace.create(read_kubeconfig(own.kubeconfig))
        say("building the images, and pushing them")
        images = publishing.to_own_registry(registry)
    environment = workspace.write_environment(registry)
    reports = install_and_run(kube, registry, images, workspace.folder)

    say("the demo is ready")
    print(f"\n{kube.kubectl('get', 'federatedjobs')}\nOpen:")
    for kind, path in zip(jobs.KINDS, reports, strict=True):
        print(f"  the report of the {kind}: {path}")
    if own:
        print(f"  Prometheus: http://127.0.0.1:{own.forward(prometheus.address(kube), prometheus.PORT)}{GRAPH}")
        proxy_port = own.forward(federation.entrance_address(kube), 443, proxy_for=federation.ENTRANCE_HOST)
        print(f"\nAn agent on this machine reaches the hub with: HTTPS_PROXY=http://127.0.0.1:{proxy_port}")
    elif "prometheus" in images:
        print(f"  Prometheus: http://127.0.0.1:{prometheus.PORT}{GRAPH}, while this runs:")
        print(f"    kubectl --kubeconfig {kube.kubeconfig} port-forward service/{prometheus.NAME} {prometheus.PORT}")
    print(f"\nTo use umbel, kubectl and helm with it: . {os.path.relpath(environment)}")
    print(f"To remove it: {command('demo-down', workspace.arguments)}")


def install_and_run(kube: Kubernetes, registry: Registry, images: publishing.Images, folder: Path) -> list[Path]:
    """Returns the reports of the jobs. A release has no image of Prometheus, so its demo does without."""
    is_watched = "prometheus" in images
    say("installing the hub and Prometheus" if is_watched else "installing the hub")
    ownership.create_namespaces(kube, registry)
    if is_watched:
        prometheus.install(kube, registry, images)
    federation.install_hub(kube, registry, images)
    say("installing three silos")
    federation.install_silos(kube, registry, images)
    if is_watched:
        prometheus.wait_until_ready(kube)
    with ThreadPoolExecutor() as pool:
        reports = []
        # The jobs run one after the other, because only one node at a time can mount a silo's volume.
        for kind in jobs.KINDS:
            say(f"running the job {jobs.name_of(kind)}")
            jobs.run(kube, registry, images, kind)
            reports.append(pool.submit(jobs.write_report, kube, kind, folder))
        if is_watched:
            say("waiting for the reports, and for Prometheus to scrape the results")
            prometheus.wait_until_scraped(kube)
        return [report.result() for report in reports]


def down(given: Arguments, workspace: Workspace) -> None:
    if given.kubeconfig:
        # The demo's own copy names its cluster, even if the user's file has another current context by now.
        copy = workspace.folder / "kubeconfig"
        with reached(given.kubeconfig, read_kubeconfig(copy if copy.exists() else given.kubeconfig)) as kube:
            existed = ownership.remove(kube)
        removed = "removed from the cluster. Its images stay in your registry, below umbel-demo/"
    else:
        existed, removed = cluster.down(given.cluster), "removed, with its cluster and its registry"
    workspace.remove()
    print(f"demo: {removed if existed else 'there is none'}")


@contextlib.contextmanager
def reached(source: Path, kubeconfig: str) -> Iterator[Kubernetes]:
    """Yields the user's cluster, if it answers. ``source``: the file that the user has named."""
    with tempfile.TemporaryDirectory() as folder:
        kube = save_kubeconfig(kubeconfig, Path(folder))
        try:
            kube.kubectl("get", "--raw=/api/v1/namespaces/default", "--request-timeout=20s")
        except ClusterError as error:
            remedy = "check that the cluster runs, and that the file's current context is its administrator"
            raise ClusterError(f"KUBECONFIG={source}: {error}; {remedy}") from error
        yield kube


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """Locks the folder from which `make` runs, since a clone has only one runs/demo."""
    lock = os.open(".", os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise ClusterError("`make demo` or `make demo-down` is running in this clone; wait until it ends") from None
    try:
        yield
    finally:
        os.close(lock)


def say(step: str) -> None:
    print(f"==> {time.monotonic() - BEGAN:3.0f} s  {step}", flush=True)


main()
