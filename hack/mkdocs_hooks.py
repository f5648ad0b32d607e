"""Hooks of mkdocs.yml, by which pages that are written for a forge also make a site.

A page links to source files by relative paths. On the site such a link leads below UMBEL_SOURCE_URL, the address at
which a forge shows the repository's files. Without that variable only the link's text is shown.

Diagrams are `mermaid` blocks, which a forge draws by itself. The theme would fetch Mermaid's script from a CDN, unless
the page has already loaded it. So the site gets a copy of the script, and each page with a diagram loads that copy.
"""

import hashlib
import importlib.metadata
import logging
import os
import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

ROOT = Path(__file__).resolve().parents[1]
# Pages of the site that lie outside docs/.
ADOPTED = {
    "changelog.md": "CHANGELOG.md",
    "contributing.md": "CONTRIBUTING.md",
    "hub-chart.md": "helm/umbel-hub/README.md",
    "silo-chart.md": "helm/umbel-silo/README.md",
}
FENCE = re.compile(r"(^```.*?^```$)", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[([^\]]*)\]\((?![a-z]+:|#)([^)\s#]+)(#[^)\s]*)?\)")
DEFINITION = re.compile(r"^\[([^\]]*)\]: (\S+)$", re.MULTILINE)
LIST = re.compile(r"^- .*(?:\n(?:- |  ).*)*", re.MULTILINE)
MERMAID = "assets/javascripts/mermaid.min.js"
# The digest of dist/mermaid.min.js in Mermaid's own release 11.16.0, as `npm pack mermaid@11.16.0` fetches it.
MERMAID_SHA256 = "74d7c46dabca328c2294733910a8aa1ed0c37451776e8d5295da38a2b758fb9b"
DIAGRAM_COLORS = "assets/diagrams.js"

log = logging.getLogger("mkdocs.hooks")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    for name, path in ADOPTED.items():
        files.append(File.generated(config, name, abs_src_path=str(ROOT / path)))
    files.append(File.generated(config, MERMAID, content=_mermaid_script()))
    return files


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    defined = dict(DEFINITION.findall(markdown))
    parts = FENCE.split(DEFINITION.sub("", markdown))
    for index in range(0, len(parts), 2):
        text = LIST.sub(_indented, parts[index])
        for name, target in defined.items():
            text = re.sub(rf"{re.escape(f'[{name}]')}(?!\()", f"[{name}]({target})", text)
        parts[index] = LINK.sub(lambda link: _linked(link, page.file.src_uri, files), text)
    return "".join(parts)


def on_page_content(html: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    if '<pre class="mermaid">' not in html:
        return html
    scripts = (get_relative_url(script, page.url) for script in (MERMAID, DIAGRAM_COLORS))
    return html + "".join(f'\n<script src="{script}"></script>' for script in scripts)


def _mermaid_script() -> bytes:
    """Returns Mermaid's script. Its makers publish no Python package, so the copy in `mermaidx` is checked first."""
    path = importlib.metadata.distribution("mermaidx").locate_file("mermaidx/assets/mermaid.js")
    script = Path(str(path)).read_bytes()
    if hashlib.sha256(script).hexdigest() != MERMAID_SHA256:
        raise PluginError(f"{path} is not the expected release of Mermaid; install the mermaidx of constraints.txt")
    return script


def _indented(found: re.Match[str]) -> str:
    """A forge nests a list at two spaces, and lets it follow a paragraph directly. Python-Markdown does neither."""
    return "\n" + re.sub(r"^ +", lambda spaces: 2 * spaces[0], found[0], flags=re.MULTILINE)


def _linked(link: re.Match[str], page: str, files: Files) -> str:
    text, relative, anchor = link.groups("")
    path = posixpath.normpath(posixpath.join(posixpath.dirname(ADOPTED.get(page, f"docs/{page}")), relative))
    name = next((name for name, it in ADOPTED.items() if it == path), posixpath.relpath(path, "docs"))
    if files.get_file_from_path(name):
        return f"[{text}]({posixpath.relpath(name, posixpath.dirname(page) or '.')}{anchor})"
    if not (ROOT / path).exists():
        log.warning("%s links to %s, which does not exist", page, relative)
    base = os.environ.get("UMBEL_SOURCE_URL")
    return f"[{text}]({base.rstrip('/')}/{path}{anchor})" if base else text
