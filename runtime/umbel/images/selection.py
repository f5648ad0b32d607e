"""Decides which files of a job's folder go into its image, which every silo can read.

The first of these that applies to a file decides:

1. The sample goes in.
2. A dataset stays out.
3. The files of ``model.initial`` go in.
4. What the ignore file or its template excludes stays out.
5. Code and configuration go in, and so does what a line ``!PATTERN`` or a COPY names. Results of jobs need a line of
   their own.
6. Everything else stays out.

A builder gets only a copy of the selected files, so the outcome is the same with every builder and Containerfile.
"""

import itertools
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from umbel.errors import CliError
from umbel.images import allowlist, context, recipe, results
from umbel.images.context import Parts, Rule
from umbel.images.datasets import Datasets
from umbel.job import FederatedJob

MAX_ENTRIES = 500_000  # files and folders that are searched
MAX_DEPTH = 100
MAX_BYTES = 200 << 30  # of the files that go in


@dataclass(frozen=True, slots=True)
class Selection:
    """The files of a job's folder, sorted by whether its image gets them. Their paths are relative to the folder.

    Attributes:
        ignore_file: The file in which a line lets more files in.
        rules: The user's own rules.
        files: The files and links that go in. A link stays a link.
        empty_folders: The folders that go in although they have no files, as code may write there.
        public: The files that the manifest publishes: the sample and the initial model.
        left_out: What a line could let in. A folder that was not searched stands for its files.
        datasets: What no line can let in.
    """

    containerfile: Path
    ignore_file: Path
    rules: Sequence[Rule]
    files: Sequence[Path]
    empty_folders: Sequence[Path]
    public: frozenset[Path]
    left_out: Sequence[Path]
    datasets: Sequence[Path]

    @property
    def folder(self) -> Path:
        return self.containerfile.parent


def select_files(containerfile: Path, job: FederatedJob) -> Selection:
    """Sorts the files of the Containerfile's folder. It opens none that its name already keeps out.

    Raises:
        CliError: If the sample cannot go in, or the folder exceeds a limit.
        JobError: If simulation.yaml cannot be read.
    """
    folder = containerfile.parent.resolve()
    ignore_files = context.find_ignore_files(containerfile)
    own = [rule for ignore in ignore_files for rule in context.read_rules(ignore)]
    copied = [source for source in context.list_sources(containerfile) if os.path.isfile(folder.joinpath(*source))]
    rules = [*recipe.default_rules(), *((True, source) for source in copied), *own]
    datasets = Datasets.find(folder, job)
    sample = _list_sample(folder, job.spec.app.sample, own, ignore_files[-1])
    initial = allowlist.list_initial_files(folder, job.spec.model.initial.uri or "")
    initial = {path for path in initial if _is_file_or_link(folder / path) and not datasets.has(path)}

    entries = list(itertools.islice(_walk(folder, Path(), rules, datasets), MAX_ENTRIES + 1))
    if len(entries) > MAX_ENTRIES:
        remedy = f"add a line like {entries[-1].parts[0]} to {ignore_files[-1].name} for each folder of data"
        raise CliError(f"{folder} has more than {MAX_ENTRIES:,} files; {remedy}")
    data = {path for path in entries if datasets.has(path)}
    admitted = [path for path in entries if path not in data and context.is_let_in(path, rules, or_below=False)]
    candidates = [path for path in admitted if _is_file_or_link(folder / path) and not _is_ignore_file(path)]
    public = frozenset(_without_links_above(folder, sample | initial))
    files = _choose(folder, candidates, own, copied) | public
    named = [*copied, *(pattern for lets_in, pattern in own if lets_in), *(path.parts for path in public)]
    files -= results.find_unnamed(folder, files, named)
    files |= _list_links_to(folder, files, candidates)
    _check_size(folder, files)
    if job.spec.app.sample:
        _check_sample_links(folder, sample, files)

    kept = {parent for path in files for parent in path.parents}
    empty = [path for path in admitted if path.parent in kept and _is_empty_folder(folder / path)]
    empty += [Path(name) for name in [job.spec.app.sample] if name and not sample]
    rest = [path for path in entries if path not in files and path not in empty]
    return Selection(
        containerfile=containerfile,
        ignore_file=ignore_files[-1],
        rules=own,
        files=sorted(files),
        empty_folders=empty,
        public=public,
        left_out=[path for path in rest if path not in data],
        datasets=[path for path in rest if path in data],
    )


def _walk(folder: Path, parent: Path, rules: Sequence[Rule], datasets: Datasets) -> Iterator[Path]:
    """Yields the files and links below ``parent``, and the folders that are empty or need no search."""
    if len(parent.parts) > MAX_DEPTH:
        raise CliError(f"{folder / parent.parts[0]} is more than {MAX_DEPTH} folders deep; move it out of the job")
    for name in sorted(os.listdir(folder / parent)):
        path = parent / name
        is_searched = (
            _is_folder(folder / path)
            and context.is_let_in(path, rules, or_below=True)
            and not (datasets.has(path) or _is_empty_folder(folder / path))
            and os.access(folder / path, os.R_OK | os.X_OK)
        )
        yield from _walk(folder, path, rules, datasets) if is_searched else [path]


def _check_size(folder: Path, files: set[Path]) -> None:
    sizes = {path: (folder / path).lstat().st_size for path in files}
    if sum(sizes.values()) > MAX_BYTES:
        remedy = f"keep large files such as {max(sizes, key=sizes.__getitem__)} in the silos or in object storage"
        raise CliError(f"the image would get more than {MAX_BYTES >> 30} GiB from {folder}; {remedy}")


def _choose(folder: Path, candidates: Sequence[Path], own: Sequence[Rule], copied: Sequence[Parts]) -> set[Path]:
    """Returns the candidates that are code or configuration, or that the user has asked for."""
    with_code = {Path(), *(path.parent for path in candidates if allowlist.is_code(path))}
    linked_requirements = os.path.realpath(folder / "requirements.txt")
    return {
        path
        for path in candidates
        if allowlist.is_code(path)
        or str(folder / path) == linked_requirements
        or allowlist.is_configuration(folder, path, is_beside_code=path.parent in with_code)
        or path.parts in copied
        or context.is_requested(path, own)
    }


def _list_sample(folder: Path, name: str | None, own: Sequence[Rule], ignore_file: Path) -> set[Path]:
    """Returns the sample's files and links, without hidden ones. Raises CliError."""
    if not name:
        return set()
    sample = Path(name)
    if not (folder / sample).exists():
        raise CliError(
            f"spec.app.sample: there is no {folder / sample}; specify the path relative to the manifest's folder"
        )
    if sample.parts[0].lower() == "data" and (True, sample.parts) not in own:
        remedy = f"move it out, or add the line !{sample} to {ignore_file.name}"
        raise CliError(f"spec.app.sample: {sample} is among your data, and every silo could read it; {remedy}")
    if not _is_folder(folder / sample):
        return {sample}
    # Lines for tables, such as the template's, must not empty the sample. Only those that begin with its path apply.
    defaults = recipe.default_rules()
    rules = [rule for rule in own if rule not in defaults and rule[1][: len(sample.parts)] == sample.parts]
    inside = (sample / path for path in context.list_files(folder / sample, [(False, ("**", ".*"))]))
    return {path for path in inside if context.is_let_in(path, rules, or_below=False)}


def _without_links_above(folder: Path, paths: set[Path]) -> Iterator[Path]:
    """Yields each path, or else the link to a folder through which it leads, so that no link is followed."""
    for path in paths:
        yield next((parent for parent in reversed(path.parents) if (folder / parent).is_symlink()), path)


def _list_links_to(folder: Path, files: set[Path], candidates: Sequence[Path]) -> set[Path]:
    """Returns the links among the candidates that lead to one of the ``files``, or to a folder with one."""
    targets = {folder / part for path in files for part in (path, *path.parents)}
    links = (path for path in candidates if (folder / path).is_symlink())
    return {path for path in links if Path(os.path.realpath(folder / path)) in targets}


def _check_sample_links(folder: Path, sample: set[Path], files: set[Path]) -> None:
    targets = {folder / part for path in files for part in (path, *path.parents)}
    for path in sorted(sample):
        if (target := Path(os.path.realpath(folder / path))) not in targets:
            fault = f"{path} is a link to {target}, which stays out of the image"
            raise CliError(f"spec.app.sample: {fault}; replace the link with a file that every silo may read")


def _is_ignore_file(path: Path) -> bool:
    """Whether a builder would apply this file to the selection."""
    return path.as_posix() in context.IGNORE_FILES


def _is_folder(path: Path) -> bool:
    return os.path.isdir(path) and not os.path.islink(path)


def _is_file_or_link(path: Path) -> bool:
    return os.path.isfile(path) or os.path.islink(path)


def _is_empty_folder(path: Path) -> bool:
    return _is_folder(path) and os.access(path, os.R_OK) and set(os.listdir(path)) <= {".gitkeep"}
