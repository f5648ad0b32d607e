"""Tells the user which files stay out of a job's image, and how to add them."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from umbel.common.contracts.image_files import ignore_line
from umbel.images import context
from umbel.images.selection import Selection

MOST_LISTED = 30  # paths in a build's output
MOST_ADVISED = 3  # paths in an error
USUAL_NAMES = ("job.yaml", "simulation.yaml", "data", "runs", "venv")


def describe(selection: Selection) -> Iterator[str]:
    """Yields the lines that a build prints."""
    if paths := _list_outermost(selection):
        yield f"left out of the image: {_join(selection, paths)}"
        how = f"add a line !FILE or !FOLDER/** to {selection.ignore_file.name}"
        yield f"  to include a file, which every silo can then read, {how}"
    if selection.datasets:
        yield f"datasets, which never go into the image: {_join(selection, selection.datasets)}"


def advise_on_error(selection: Selection, error: str) -> str:
    """Returns advice on the left-out paths that an error of the job's code mentions, or ""."""
    paths = [*selection.left_out, *selection.datasets]
    kept = {parent for path in selection.files for parent in path.parents}
    words = set(re.findall(r"[\w.+-]*\w", error))
    # The loader of a model names only its folder.
    folders = sorted({_outermost(path, kept) for path in selection.left_out})
    mentioned = (
        [path for path in paths if _mentions(error, path.as_posix())]
        or [path for path in paths if path.suffix and path.name in words]
        or [path for path in folders if _mentions(error, path.as_posix())]
        or [path for path in paths if path.suffix in (".py", ".so") and _is_import(error, path)]
    )
    return _advise(selection, mentioned)


def advise_in_general(selection: Selection) -> str:
    """Returns advice for an error that mentions no file; "" if only what every job has was left out."""
    paths = [path for path in _list_outermost(selection) if path.name not in USUAL_NAMES]
    if not paths:
        return ""
    how = f"add a line !FILE or !FOLDER/** to {selection.ignore_file.name}"
    return f"The build left out {_join(selection, paths)}; if the code needs one of them, {how}"


def advise_on_copy(selection: Selection) -> str:
    """Returns advice on the sources of COPY whose files were all left out, or ""."""
    sources = context.list_sources(selection.containerfile)
    empty = [source for source in sources if not any(context.covers(source, path.parts) for path in selection.files)]
    kept = {parent for path in selection.files for parent in path.parents}
    missing: dict[Path, None] = {}
    for path in (*selection.left_out, *selection.datasets):
        for source in empty:
            if context.covers(source, path.parts, or_below=True):
                is_whole = path.parts[: len(source)] == source and path not in selection.datasets
                missing[Path(*source) if is_whole and Path(*source) not in kept else path] = None
    return _advise(selection, list(missing))


def _advise(selection: Selection, paths: Sequence[Path]) -> str:
    sentences = []
    for path in paths[:MOST_ADVISED]:
        if path in selection.datasets:
            remedy = "it is a dataset in the manifest or simulation.yaml, so use spec.app.sample instead"
        else:
            line = ignore_line(path) + ("/**" if _is_folder(selection, path) else "")
            remedy = f"if every silo may read it, add the line {line} to {selection.ignore_file.name}"
        sentences.append(f"The build left out {_show(selection, path)}; {remedy}")
    return ". ".join(sentences)


def _list_outermost(selection: Selection) -> list[Path]:
    """Returns the left-out paths, in which a folder without any selected file stands for its files."""
    kept = {parent for path in selection.files for parent in path.parents}
    return list(dict.fromkeys(_outermost(path, kept) for path in selection.left_out if not _is_clutter(path)))


def _mentions(error: str, path: str) -> bool:
    """Whether the error has the whole path. A bare word such as ``data`` counts only in quotes or next to a slash."""
    if "." in path or "/" in path:
        return re.search(rf"(?<![\w.-]){re.escape(path)}(?![\w-]|\.\w)", error) is not None
    word = re.escape(path)
    return re.search(rf"""(['"]|\./|/app/){word}(?![\w.-])|(?<![\w./-]){word}/""", error) is not None


def _is_import(error: str, path: Path) -> bool:
    module = re.escape(path.name.partition(".")[0])
    return re.search(rf"['.]{module}'", error) is not None


def _is_clutter(path: Path) -> bool:
    return any(part.startswith(".") or part == "__pycache__" for part in path.parts)


def _outermost(path: Path, kept: set[Path]) -> Path:
    return next((parent for parent in reversed(path.parents[:-1]) if parent not in kept), path)


def _join(selection: Selection, paths: Sequence[Path]) -> str:
    names = (_show(selection, path) for path in paths[:MOST_LISTED])
    return ", ".join(names) + (f" and {len(paths) - MOST_LISTED} more" if len(paths) > MOST_LISTED else "")


def _show(selection: Selection, path: Path) -> str:
    name = path.as_posix() + ("/" if _is_folder(selection, path) else "")
    return name if name.isprintable() else ascii(name)


def _is_folder(selection: Selection, path: Path) -> bool:
    return (selection.folder / path).is_dir() and not (selection.folder / path).is_symlink()
