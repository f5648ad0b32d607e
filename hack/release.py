"""Publishes one version of Umbel: wheels and SBOMs into a folder, images and Helm charts into a registry.

make release REGISTRY=registry.example.org/fl [OPTIONS="--base python@sha256:…"]
"""

import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import click
import release_metadata
import sbom
import yaml

from umbel.errors import CliError
from umbel.images import architecture
from umbel.images.base import PUBLISHED_FILE
from umbel.images.builder import PROGRAMS, REFERENCE, Builder, last_line, registry_of

ROOT = Path(__file__).resolve().parents[1]
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
CHARTS = ("umbel-hub", "umbel-silo")
CONTROL, ANALYSIS = "registry.local/umbel-control", "registry.local/umbel-analysis:dev"  # the charts' images in a clone


@click.command(help=__doc__)
@click.argument("registry")
@click.option("--base", default="", metavar="IMAGE", help="An image with Python, on which all images are built.")
@click.option("--builder", "program", type=click.Choice(PROGRAMS), help="Default: the first of them that works.")
@click.option("--build-option", "options", multiple=True, help="An option of the builder's build command.")
@click.option("--plain-http", is_flag=True, help="Push charts and images without TLS.")
@click.option("--out", type=click.Path(path_type=Path), default="dist", help="Folder for wheels, charts, SBOMs.")
@click.option("--source-url", default="", metavar="URL", help="The repository's page, to which wheels and images link.")
def release(
    registry: str,
    base: str,
    program: str | None,
    options: tuple[str, ...],
    plain_http: bool,
    out: Path,
    source_url: str,
) -> None:
    """Builds all images before it pushes any. The wheels and the charts come last, since they name the images."""
    registry = registry.rstrip("/")
    if not REFERENCE.fullmatch(f"{registry}/umbel"):
        raise CliError("REGISTRY: is not a place for images; write make release REGISTRY=registry.example.org/fl")
    check_versions()
    builder = Builder.find(program, options, registry_of(registry) if plain_http else "")
    helm = shutil.which("helm") or f"{run('install Helm', ROOT / 'hack/tools/build', 'helm')}/helm"
    run("run make clean", sys.executable, "-m", "uv", "--version")  # now, and not after the images are pushed
    out.mkdir(parents=True, exist_ok=True)

    def with_labels(name: str) -> Builder:
        return replace(builder, options=[*release_metadata.list_label_options(name, VERSION, source_url), *options])

    images = {name: f"{registry}/umbel-{name}:{VERSION}" for name in ("client", "control")}
    for name, image in images.items():
        with_labels(name).build(image, ROOT / f"{name}_image/Containerfile", ROOT, {"BASE": base})
        if fault := architecture.unasked(builder, image):
            raise CliError(f"{fault}, in OPTIONS")
    analysis, folder = f"{registry}/umbel-analysis:{VERSION}", ROOT / "analysis_image"
    with_labels("analysis").build(analysis, folder / "Containerfile", folder, {"BASE": images["client"]})
    digests = push(builder, [*images.values(), analysis], out)
    build_wheels(f"{registry}/umbel-client@{digests[images['client']]}", source_url, out)
    published = {CONTROL: f"{registry}/umbel-control", ANALYSIS: f"{registry}/umbel-analysis@{digests[analysis]}"}
    packages = [package(helm, chart, published, out) for chart in CHARTS]
    login = f"run `{helm} registry login {registry_of(registry)}`"
    for chart, file in zip(CHARTS, packages, strict=True):
        run(login, helm, "push", file, f"oci://{registry}/charts", *(["--plain-http"] if plain_http else []))
        click.echo(f"chart   oci://{registry}/charts/{chart} --version {VERSION}")
    for wheel in sorted(out.glob(f"*-{VERSION}-*.whl")):
        click.echo(f"wheel   {wheel}")


def build_wheels(client_image: str, source_url: str, out: Path) -> None:
    """``client_image``: by digest. `umbel build` takes it if there is no base beside a job's image."""
    with tempfile.TemporaryDirectory() as scratch:
        projects = release_metadata.copy_projects(Path(scratch), source_url)
        Path(scratch, "runtime/umbel/images", PUBLISHED_FILE).write_text(f"{client_image}\n", "utf-8")
        for project in projects:
            run("run make clean", sys.executable, "-m", "uv", "build", "--wheel", f"--out-dir={out}", project)


def push(builder: Builder, images: list[str], out: Path) -> dict[str, str]:
    """Writes a software bill of materials for each image, and returns their digests."""
    installed, digests = {}, {}
    for image in images:
        with builder.archive(image) as archive:
            try:
                installed[image] = sbom.components(archive)
            except (ValueError, tarfile.TarError) as error:
                raise CliError(f"{image}: its packages cannot be listed: {error}; try another --builder") from None
    for image in images:
        repository, digests[image] = image.rpartition(":")[0], builder.push(image)
        file = out / f"{repository.rpartition('/')[2]}-{VERSION}.cdx.json"
        file.write_text(sbom.document(repository, VERSION, digests[image], installed[image]), "utf-8")
        click.echo(f"image   {image}@{digests[image]}\nSBOM    {file}")
    return digests


def check_versions() -> None:
    found = [tomllib.loads((ROOT / "operator/pyproject.toml").read_text("utf-8"))["project"]]
    found += [yaml.safe_load((ROOT / f"helm/{chart}/Chart.yaml").read_text("utf-8")) for chart in CHARTS]
    for part in found:
        if part["version"] != VERSION:
            raise CliError(f"{part['name']}: has version {part['version']}, not {VERSION}; run make charts")


def package(helm: str, chart: str, published: Mapping[str, str], out: Path) -> Path:
    """Packages a copy of the chart in which the ``published`` images replace those of a clone."""
    with tempfile.TemporaryDirectory() as scratch:
        copy = shutil.copytree(ROOT / "helm" / chart, Path(scratch, chart))
        for file in (copy / name for name in ("values.yaml", "values.schema.json", "README.md")):
            for unpublished, image in published.items():
                file.write_text(file.read_text("utf-8").replace(unpublished, image), "utf-8")
        run("run make charts", helm, "package", copy, f"--destination={out}")
    return out / f"{chart}-{VERSION}.tgz"


def run(remedy: str, *command: str | Path) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode:
        raise CliError(f"`{' '.join(map(str, command))}` failed: {last_line(done.stderr)}; {remedy}")
    return done.stdout.strip()


if __name__ == "__main__":
    try:
        release()
    except CliError as error:
        sys.exit(f"release: {error}")
