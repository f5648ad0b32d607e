"""The pages fit their width and agree with the code, their links work, and no file names the machine it came from."""

import platform
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

import umbel
from umbel.job import parse, resolve
from umbel.rounds import reasons
from umbel.server.telemetry.metric_names import METRICS, DeclaredMetric
from umbel.status.job_reasons import ENDINGS
from umbel_operator.agent.settings.sbatch_options import CLASHES, SITE_OPTIONS

from .text import ROOT, Block, anchors, blocks, items, links, pages, tracked

WIDTH = 120
# MkDocs writes the headings of these pages, and its strict build checks the links to them.
FILLED_IN = {ROOT / "docs/reference/cli.md", ROOT / "docs/reference/python.md"}
SERVER = (ROOT / "docs/reference/server.md").read_text("utf-8")
# In pieces, so that this file may be searched too.
REGISTRIES = tuple(
    ".".join(name)
    for name in (
        ("pypi", "org"),
        ("pythonhosted", "org"),
        ("download", "pytorch", "org"),
        ("docker", "io"),
        ("quay", "io"),
        ("gcr", "io"),
        ("registry", "k8s", "io"),
        ("npmjs", "org"),
        ("conda", "anaconda", "org"),
    )
)
HOMES = tuple("/" + name + "/" for name in ("work", "root", "home", "Users"))


@pytest.mark.parametrize("page", pages(), ids=lambda page: page.name)
def test_links_lead_somewhere(page: Path) -> None:
    for link in links(page):
        path, _, anchor = link.partition("#")
        if re.match(r"[a-z]+:", path):
            continue
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), link
        assert target.is_relative_to(ROOT), link
        if anchor and target not in FILLED_IN:
            assert anchor in anchors(target), link


@pytest.mark.parametrize(
    "page",
    [*pages(), ROOT / "CHANGELOG.md", ROOT / "CONTRIBUTING.md", *sorted(ROOT.glob("helm/*/README.md"))],
    ids=lambda page: str(page.relative_to(ROOT)),
)
def test_no_line_is_too_wide(page: Path) -> None:
    """Code counts too. A row of a table cannot be wrapped, so it may be as long as its sentences need."""
    lines = page.read_text("utf-8").splitlines()
    assert [line for line in lines if len(line) > WIDTH and not line.startswith("|")] == []


def test_no_table_was_wrapped_like_a_paragraph() -> None:
    lines = (line for page in pages() for line in page.read_text("utf-8").splitlines())
    assert [line for line in lines if "---|---" in line and line.strip("|-")] == []


@pytest.mark.parametrize("block", blocks("python"), ids=str)
def test_python_compiles(block: Block) -> None:
    compile(block.text, str(block.page), "exec")


@pytest.mark.parametrize(
    ("page", "script"),
    [
        ("docs/reference/job.md", "hack/jobdoc.py"),
        ("docs/reference/failure-codes.md", "hack/codedoc.py"),
        ("docs/reference/conditions.md", "hack/reasondoc.py"),
        ("docs/reference/algorithms.md", "hack/algorithmdoc.py"),
        ("crds/federatedjobs.yaml", "hack/crdgen.py"),
        ("docs/reference/site.md", "hack/sitedoc.py"),
        ("docs/protocol/vectors/version-1.json", "hack/vectors.py"),
    ],
)
@pytest.mark.pinned
def test_fields_are_documented_from_the_models(page: str, script: str) -> None:
    made = subprocess.run([sys.executable, ROOT / script], capture_output=True, text=True, check=True).stdout
    assert (ROOT / page).read_text("utf-8") == made, f"run {script} --write"


def test_the_python_reference_has_every_public_name() -> None:
    told = re.findall(r"^::: umbel\.(\w+)$", (ROOT / "docs/reference/python.md").read_text("utf-8"), re.MULTILINE)
    assert sorted(told) == dir(umbel)


@pytest.mark.parametrize("page", ["README.md", "docs/reference/job.md"])
def test_the_first_manifest_is_valid(page: str) -> None:
    manifest = next(block for block in blocks("yaml") if block.page == ROOT / page)
    assert resolve(parse(yaml.safe_load(manifest.text))).spec.rounds.quorum == 3


def test_the_inventory_names_tests_that_exist() -> None:
    page = (ROOT / "docs/test-inventory.md").read_text("utf-8")
    rows = "\n".join(re.findall(r"^\| what \| status \| tests.*\n((?:\|.*\n)+)", page, re.MULTILINE))
    named = [name for row in rows.split("\n") if row for name in re.findall(r"`(.*?)`", row.split("|")[3])]
    assert named
    assert [name for name in named if not (ROOT / "tests" / name).exists()] == []


def test_every_example_is_listed() -> None:
    table = (ROOT / "docs/train/examples.md").read_text("utf-8").partition("| example |")[2]
    told = re.findall(r"^\| `([\w-]+)(?:/\*)?` \|", table.partition("\n\n")[0], re.MULTILINE)
    assert sorted(told) == sorted(folder.name for folder in (ROOT / "examples").iterdir() if folder.is_dir())


def item(name: str, declared: DeclaredMetric) -> str:
    def values(label: str, allowed: tuple[str, ...]) -> str:
        own = label.endswith("version")
        return f"`{label}`: {'one value' if own else ', '.join(allowed) or 'any of the job'}"

    mark = " ●" if declared.buffered else ""
    meaning = declared.help.rstrip(".")
    head = f"`{name}` ({declared.kind}){mark}: {'Always 1' if meaning == '1' else meaning}."
    return " - ".join([head, *(values(*label) for label in declared.labels.items())])


@pytest.mark.parametrize("name", METRICS)
def test_every_metric_is_documented(name: str) -> None:
    assert item(name, METRICS[name]) in items(SERVER)


def test_only_existing_metrics_are_documented() -> None:
    assert set(re.findall(r"^- `(fl_\w+)`", SERVER, re.MULTILINE)) == METRICS.keys()


REASONS = [value for name, value in vars(reasons).items() if name.isupper() and isinstance(value, str)]


@pytest.mark.parametrize("reason", [reason for reason in REASONS if reason not in ENDINGS])
def test_every_reason_is_documented(reason: str) -> None:
    section = (ROOT / "docs/troubleshooting.md").read_text("utf-8")
    assert f"`{reason}`" in "\n".join(entry.partition(": ")[0] for entry in items(section))


def test_every_option_of_a_slurm_site_is_documented() -> None:
    page = (ROOT / "docs/reference/site.md").read_text("utf-8")
    told = page.partition("`slurm.options` takes these options:")[2].partition(", because")[0]
    own = {"partition", "account", "qos"}  # fields of their own
    assert set(re.findall(r"`([\w-]+)`", told)) == (SITE_OPTIONS | CLASHES.keys()) - own


def test_no_file_contains_local_paths_or_host_names() -> None:
    here = [str(ROOT), str(Path.home()), platform.node()]
    words = [*REGISTRIES, *HOMES, *(word for word in here if len(word) > 5)]
    found = re.compile("|".join(rf"(?<![\w.-]){re.escape(word)}" for word in words))
    hits = []
    for path in tracked():
        try:
            text = path.read_text("utf-8")
        except UnicodeDecodeError:
            continue
        if path == ROOT / "hack/setup-system":  # Debian's package of Docker is named like a registry
            text = re.sub(r"(?m)^dockerd \S+$", "", text)
        if any(word in text for word in words):  # far quicker than the pattern
            hits += [f"{path.relative_to(ROOT)}: {hit[0]}" for hit in found.finditer(text)]
    assert not hits


def test_nothing_advises_to_install_umbel_from_an_index() -> None:
    """No index has the project, so the name would install somebody else's package."""
    advice = re.compile(r"install ['\"]?umbel\[[\w,]+\](?! @)")
    texts = [path for path in tracked() if path.suffix in (".py", ".md", ".template")]
    assert [path for path in texts if advice.search(path.read_text("utf-8"))] == []
