"""What a package index and a registry show about a release: the wheels' URLs, and the images' labels."""

import json
import shutil
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DESCRIPTIONS = {
    "client": "Umbel's runtime for federated learning, and the base of a job's image",
    "control": "Umbel's control plane: the hub's operator and the silo's agent",
    "analysis": "Umbel's runtime with the readers of tables, for federated analyses",
}


def copy_projects(folder: Path, source_url: str) -> list[Path]:
    """Copies the sources of both packages, and adds their URLs. Returns the two folders to build."""
    for name in ("runtime", "operator"):
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE", ".gitignore"):
        shutil.copy(ROOT / name, folder)
    projects = [folder, folder / "operator"]
    if source_url:
        for project in projects:
            with (project / "pyproject.toml").open("a", encoding="utf-8") as file:
                file.write(
                    f"\n[project.urls]\nHomepage = {json.dumps(source_url)}\nSource = {json.dumps(source_url)}\n"
                )
    return projects


def list_label_options(image: str, version: str, source_url: str) -> list[str]:
    """Returns the options by which a builder gives an image the labels of the Open Container Initiative."""
    labels = {
        "title": f"umbel-{image}",
        "description": DESCRIPTIONS[image],
        "version": version,
        "licenses": "Apache-2.0",
        "source": source_url,
    }
    return [f"--label=org.opencontainers.image.{key}={value}" for key, value in labels.items() if value]
