"""The manual builds with MkDocs in strict mode, into a site that needs no network."""

import re
from pathlib import Path

import pytest
from mkdocs.commands.build import build
from mkdocs.config import load_config
from mkdocs.exceptions import Abort
from python_examples import DEFINITIONS

from .copy import shell
from .text import ROOT, links

FORGE = "https://forge.example.org/umbel/blob/main"


@pytest.mark.process
def test_the_site_builds_and_loads_nothing_from_elsewhere(tmp_path: Path) -> None:
    shell(f"UMBEL_SOURCE_URL={FORGE} python -m mkdocs build --strict --site-dir {tmp_path}", ROOT)
    html = {str(page.relative_to(tmp_path)): page.read_text("utf-8") for page in tmp_path.rglob("*.html")}
    for name, text in html.items():
        assert not re.findall(r'<(?:script|link|img)\b[^>]*\b(?:src|href)="(?:https?:)?//', text), name
    assert f'href="{FORGE}/runtime/umbel/core/coordinator.py"' in html["architecture.html"]
    assert 'href="hub-chart.html"' in html["install.html"]
    assert re.search(r"<ul>\s*<li>Boolean. Default: ", html["reference/job.html"]), "a default is a nested item"
    assert 'id="umbel-model-get"' in html["reference/cli.html"], "the commands of other packages"
    python = html["reference/python.html"]
    assert [name for name in DEFINITIONS if f'id="{name}"' not in python] == []
    assert "<blockquote>" not in python, "an example's >>> was read as a quotation"
    with_diagram = {name for name, text in html.items() if '<pre class="mermaid">' in text}
    assert "architecture.html" in with_diagram
    for name, text in html.items():
        # The theme fetches Mermaid from a CDN unless it is defined before the theme's own script runs.
        scripts = re.findall(r'<script src="([^"]*mermaid[^"]*)"', text.partition("javascripts/bundle.")[0])
        assert len(scripts) == (name in with_diagram), name
        for script in scripts:
            assert b'globalThis["mermaid"]' in ((tmp_path / name).parent / script).read_bytes()


@pytest.mark.parametrize("link", ["nowhere.md", "other.md#nowhere", "#nowhere"])
def test_a_broken_link_fails_the_build(link: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Builds two small pages with the checks of mkdocs.yml, but without its theme, plugins and hooks."""
    docs = tmp_path / "docs"
    docs.mkdir()
    (docs / "index.md").write_text(f"[broken]({link}) [whole](other.md#other)")
    (docs / "other.md").write_text("# Other")
    small = {"nav": ["index.md", "other.md"], "theme": "mkdocs", "plugins": [], "hooks": []}
    config = load_config(str(ROOT / "mkdocs.yml"), docs_dir=str(docs), site_dir=str(tmp_path / "site"), **small)
    with pytest.raises(Abort, match="1 warnings in strict mode"):
        build(config)
    assert f"'{link}'" in caplog.text


def test_the_index_and_its_tables_link_every_page() -> None:
    indexed = {link.partition("#")[0] for page in ("index.md", "topics.md") for link in links(ROOT / "docs" / page)}
    manual = {page.relative_to(ROOT / "docs").as_posix() for page in (ROOT / "docs").rglob("*.md")}
    assert {page for page in manual if not page.startswith("runbooks/")} - indexed == {"index.md"}
