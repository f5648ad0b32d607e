"""Writes the differences between two images as lines for a terminal. It says what differs, and judges nothing."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from umbel_operator.image_diff.comparison import Differences, Side, ValueChange, compare
from umbel_operator.image_diff.filesystem import FileChange
from umbel_operator.image_diff.image import Image, PlatformImage
from umbel_operator.image_diff.layer import LARGEST_TEXT_BYTES, Entry
from umbel_operator.image_diff.layer_reader import LayerReader
from umbel_operator.image_diff.package_files import JOB_FOLDER, top_level_name
from umbel_operator.image_diff.tar_format import FILE, LINK
from umbel_operator.image_diff.text_diff import hunks

USUAL_RIGHTS = {"mode": ("0644", "0755", "0777"), "owner": ("0:0",)}  # not worth a word for a new entry


def report(
    old: Image, new: Image, reader: LayerReader, within: Sequence[str] = (), *, list_all: bool = False
) -> list[str]:
    """Returns lines in which no character can control a terminal. Raises CliError before it has returned any.

    Nobody knows here on which platform the job will run, so every platform of the new image is compared. See
    `compare` for the arguments.
    """
    lines = []
    summary = []
    dropped = {image.platform for image in old.platforms} - {image.platform for image in new.platforms}
    if dropped:
        summary.append(f"Platforms that the job's image does not have: {', '.join(sorted(dropped))}")
    pairs = [(earlier, image) for image in new.platforms for earlier in _counterparts(image, old)]
    for earlier, image in pairs:
        heading = [f"Platform {image.platform}"] if len(old.platforms) > 1 or len(new.platforms) > 1 else []
        summary += heading
        if heading and earlier.platform != image.platform:
            summary.append(f"The other image does not have this platform. It was compared with {earlier.platform}.")
        differences = compare(Side(old.source, earlier), Side(new.source, image), reader, within, list_all=list_all)
        details = list(_lines(differences))
        lines += ["", *heading, *details] if heading and details else details
        summary += _summary(differences, within)
    lines += ["", *summary]
    return [escaped(line) for line in lines]


def escaped(line: str) -> str:
    """Spells out control characters, bidirectional marks and bytes that are not UTF-8. Tabs stay."""
    if line.isprintable():
        return line
    return "".join(letter if letter.isprintable() or letter == "\t" else _escape(letter) for letter in line)


def _escape(letter: str) -> str:
    is_raw_byte = "\udc80" <= letter <= "\udcff"
    return f"\\x{ord(letter) & 0xFF:02x}" if is_raw_byte else letter.encode("unicode_escape").decode()


def _counterparts(image: PlatformImage, old: Image) -> list[PlatformImage]:
    """Returns the old image's same platform, or else another variant of it, or else its first platform.

    No platform may be skipped: an engine can prefer a new one, such as linux/amd64/v2, to the one it has run so far.
    If the old image has several contents for that platform, all are returned, because engines choose differently.
    """

    def similarity(earlier: PlatformImage) -> tuple[bool, bool]:
        return earlier.platform == image.platform, earlier.platform.split("/")[:2] == image.platform.split("/")[:2]

    closest = max(old.platforms, key=similarity).platform
    by_content = {
        (tuple(earlier.settings.items()), tuple(layer.diff_id for layer in earlier.layers)): earlier
        for earlier in old.platforms
        if earlier.platform == closest
    }
    return list(by_content.values())


def _lines(differences: Differences) -> Iterator[str]:
    yield from _file_section("Files", differences.job_files, differences)
    yield from _listed("Settings", [_value_line(change) for change in differences.settings])
    yield from _listed("Packages", list(_package_lines(differences)))
    yield from _file_section(f"Files outside {JOB_FOLDER}", differences.other_files, differences)


def _listed(title: str, lines: Sequence[str]) -> Iterator[str]:
    if lines:
        yield from ("", title)
        yield from (f"  {line}" for line in lines)


def _file_section(title: str, changes: Sequence[FileChange], differences: Differences) -> Iterator[str]:
    notes = dict.fromkeys(differences.cut, " (CUT)")
    notes |= {path: f", from {package}" for path, package in differences.package_files.commands.items()}
    yield from _listed(title, [_file_line(change) + notes.get(change.path, "") for change in changes])
    for change in changes:
        if change.path in differences.texts:
            yield from _text_diff(change.path, *differences.texts[change.path])


def _package_lines(differences: Differences) -> Iterator[str]:
    """Yields one line for each package. It names the package's modules, which need not match its name."""
    places: dict[str, list[str]] = defaultdict(list)
    for path, package in differences.package_files.summarized.items():
        places[package].append(top_level_name(path))
    for change in differences.packages:
        names = places[change.name]
        modules = sorted({name for name in names if not name.endswith(".dist-info")} - {"__pycache__"})
        files = f" ({len(names):,} paths in {', '.join(modules) or 'its metadata'})" if names else ""
        yield _value_line(change) + files


def _value_line(change: ValueChange) -> str:
    if change.old is None:
        return f"added    {change.name}: {change.new}"
    if change.new is None:
        return f"deleted  {change.name}: {change.old}"
    return f"changed  {change.name}: {change.old} -> {change.new}"


def _file_line(change: FileChange) -> str:
    if change.new is None:
        assert change.old is not None
        return f"deleted  {change.path}: {_described(change.old.entry)}"
    new = change.new.entry
    if change.old is None:
        unusual = [f"{name} {value}" for name, value in _rights(new).items() if value not in USUAL_RIGHTS.get(name, ())]
        return f"added    {change.path}: {', '.join([_described(new), *unusual])}"
    old = change.old.entry
    details = []
    if (old.kind, old.content) != (new.kind, new.content):
        before = _described(old)
        after = _described(new)
        details.append(after if before == after else f"{before} -> {after}")
    old_rights = _rights(old)
    new_rights = _rights(new)
    for name in old_rights | new_rights:
        if old_rights.get(name) != new_rights.get(name):
            details.append(f"{name} {old_rights.get(name, 'none')} -> {new_rights.get(name, 'none')}")
    return f"changed  {change.path}: {', '.join(details)}"


def _described(entry: Entry) -> str:
    if entry.kind == LINK:
        return f"{entry.kind} to {entry.content}"
    if entry.kind != FILE:
        return f"{entry.kind} {entry.content}".strip()
    if entry.is_binary:
        return f"binary file of {entry.size:,} bytes"
    if not entry.is_shown:
        return f"text of {entry.size:,} bytes (CUT: more than {LARGEST_TEXT_BYTES:,})"
    return "text"


def _rights(entry: Entry) -> dict[str, str]:
    attributes = {f"attribute {name.removeprefix('SCHILY.xattr.')}": value for name, value in entry.attributes}
    return {"mode": f"{entry.mode:04o}", "owner": f"{entry.uid}:{entry.gid}", **attributes}


def _text_diff(path: str, old_text: bytes | None, new_text: bytes) -> Iterator[str]:
    lines = list(hunks(old_text or b"", new_text))
    if lines:
        yield from ("", "--- /dev/null" if old_text is None else f"--- a{path}", f"+++ b{path}")
        yield from lines


def _summary(differences: Differences, within: Sequence[str]) -> Iterator[str]:
    own = len(differences.job_files)
    other = len(differences.other_files)
    summarized = len(differences.package_files.summarized)
    where = f" within {', '.join(within)}" if within else ""
    total = own + other + summarized
    yield f"Differences: {len(differences.settings)} in the settings, and {total:,} in the files{where}."
    if summarized:
        yield (
            f"Of those files: {own:,} in {JOB_FOLDER}, {summarized:,} in the packages above (--all lists them), "
            f"and {other:,} elsewhere."
        )
    if differences.cut:
        yield f"CUT: the diffs of {len(differences.cut):,} listed files. To see them, specify a file or folder as PATH."
    for path in differences.missing:
        yield f"Neither image has {path}. Specify the full path, as in {JOB_FOLDER}/train.py; links are not followed."
    if differences.elsewhere:
        yield f"Not shown: {differences.elsewhere:,} in other files. Omit PATH to see them."
