"""What the pages say: their code blocks and links."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
REFERENCE = re.compile(r"^\[[^\]]*\]: (\S+)$", re.MULTILINE)
ITEM = re.compile(r"^- (.*(?:\n  .*)*)", re.MULTILINE)
HEADING = re.compile(r"^#+ +(.*)$", re.MULTILINE)


@dataclass(frozen=True)
class Block:
    page: Path
    language: str
    text: str

    def __str__(self) -> str:
        return f"{self.page.name}: {self.text.splitlines()[0][:50]}"


def pages() -> list[Path]:
    return [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]


def blocks(language: str) -> list[Block]:
    return [
        Block(page, found[1], found[2])
        for page in pages()
        for found in FENCE.finditer(page.read_text("utf-8"))
        if found[1] == language
    ]


def links(page: Path) -> list[str]:
    """Returns the links in the page's text, without its code."""
    text = FENCE.sub("", page.read_text("utf-8"))
    return LINK.findall(text) + REFERENCE.findall(text)


def anchors(page: Path) -> set[str]:
    """Returns the anchors of the page's headings, as sites that show repositories make them."""
    titles = HEADING.findall(FENCE.sub("", page.read_text("utf-8")))
    plain = (re.sub(r"[`*]|\[([^\]]*)\]\([^)]*\)", r"\1", title).strip().lower() for title in titles)
    return {re.sub(r"[^\w\- ]", "", title).replace(" ", "-") for title in plain}


def items(text: str) -> list[str]:
    """Returns each item of the text's lists as one line. Nested items follow in it, each after " - "."""
    return [" ".join(item.split()) for item in ITEM.findall(text)]


def commands(block: Block) -> list[str]:
    """Returns the logical lines of a shell block, without blank ones and comments."""
    joined = block.text.replace("\\\n", " ")
    lines = (re.sub(r"\s+#\s.*$", "", line).strip() for line in joined.splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def root_commands(console: str) -> list[str]:
    """Returns the commands of a console block. `# ` is the prompt, and `> ` that of a line that goes on."""
    found: list[str] = []
    for line in console.splitlines():
        if line.startswith("# "):
            found.append(line[2:])
        elif line.startswith("> "):
            found[-1] += f"\n{line[2:]}"
    return found


def tracked() -> list[Path]:
    """Returns the files of the repository, including those that are not added yet."""
    listed = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"],
        cwd=ROOT,
        capture_output=True,
        check=True,
    ).stdout
    return [path for name in listed.decode().split("\0") if name and (path := ROOT / name).is_file()]
