"""Reads the entries of one layer as a stream. A file is known by its digest, so its size costs no memory."""

import gzip
import hashlib
import io
import itertools
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import zstandard

from umbel_operator.image_diff import tar_format
from umbel_operator.image_diff.tar_format import CHUNK_BYTES, FILE, Header, InvalidLayerError

LARGEST_TEXT_BYTES = 2**20  # a larger file is listed, and not shown
LARGEST_KEPT_BYTES = 8 * 2**20  # enough for the RECORD of the largest packages
LONGEST_PATH = 4096
GZIP = b"\x1f\x8b"
ZSTD = b"\x28\xb5\x2f\xfd"

KeepContent = Callable[[str, "Entry", bytes], None]  # gets the path, the entry and the content of a small text file


@dataclass(frozen=True, slots=True)
class Entry:
    """What a layer has at one path, without its times.

    Attributes:
        content: A file's digest, a link's target, a device's numbers, or a note about a folder.
        attributes: The extended attributes, such as capabilities.
    """

    kind: str
    mode: int
    uid: int
    gid: int
    content: str = ""
    size: int = 0
    is_binary: bool = False
    attributes: tuple[tuple[str, str], ...] = ()

    @property
    def is_shown(self) -> bool:
        return self.kind == FILE and not self.is_binary and self.size <= LARGEST_TEXT_BYTES


def read_entries(blob: Iterator[bytes], diff_id: str, keep: KeepContent) -> Iterator[tuple[str, Entry]]:
    """Yields each entry with its absolute path, in the layer's order.

    Raises:
        InvalidLayerError: The layer is malformed or ambiguous. This can also follow the last entry.
    """
    hashed = hashlib.sha256()
    read_decompressed = _decompressed(blob)

    def read(count: int) -> bytes:
        data = b""
        try:
            while len(data) < count and (more := read_decompressed(count - len(data))):
                data += more
        except (OSError, EOFError, zlib.error, zstandard.ZstdError) as error:
            raise InvalidLayerError(f"it cannot be decompressed ({error})") from None
        hashed.update(data)
        return data

    for header, chunks in tar_format.read_archive(read):
        path = _absolute(header.name)
        yield path, _read_file(path, header, chunks, keep) if header.kind == FILE else _entry(header, _target(header))
    if f"sha256:{hashed.hexdigest()}" != diff_id:
        raise InvalidLayerError("its digest does not match the image's settings")


def _checked_path(name: str) -> str:
    if not name or len(name) > LONGEST_PATH or "\0" in name:
        raise InvalidLayerError("it has a path that is empty, is too long, or contains a zero byte")
    return name


def _absolute(name: str) -> str:
    if _checked_path(name) in (".", "./", "/"):
        return "/"
    relative = name.removeprefix("./").removeprefix("/").removesuffix("/")
    if not {"", ".", ".."}.isdisjoint(relative.split("/")):
        raise InvalidLayerError(f"the path {name} is not normalized")
    return f"/{relative}"


def _target(header: Header) -> str:
    """Returns what a link or a device refers to, and "" for other entries."""
    if header.kind == tar_format.HARD_LINK:
        return _absolute(header.link_target)
    if header.kind == tar_format.LINK:
        return _checked_path(header.link_target)
    return header.device if header.kind in (tar_format.CHARACTER_DEVICE, tar_format.BLOCK_DEVICE) else ""


def _entry(header: Header, content: str, *, is_binary: bool = False) -> Entry:
    return Entry(
        kind=header.kind,
        mode=header.mode,
        uid=header.uid,
        gid=header.gid,
        content=content,
        size=header.size,
        is_binary=is_binary,
        attributes=tuple((_shortened(name), _shortened(value)) for name, value in sorted(header.attributes.items())),
    )


def _shortened(text: str) -> str:
    """Bounds the memory for an attribute. Texts that differ stay different."""
    if len(text) <= 100:
        return text
    return f"{text[:30]}… sha256:{hashlib.sha256(text.encode('utf-8', 'surrogateescape')).hexdigest()}"


def _read_file(path: str, header: Header, chunks: Iterator[bytes], keep: KeepContent) -> Entry:
    """Hashes a regular file, and passes a small text on to ``keep``. As in git, a zero byte makes a file binary."""
    hashed = hashlib.sha256()
    is_small = header.size <= LARGEST_KEPT_BYTES
    is_binary = False
    text = []
    for chunk in chunks:
        hashed.update(chunk)
        is_binary = is_binary or b"\0" in chunk
        if is_small and not is_binary:
            text.append(chunk)
    entry = _entry(header, hashed.hexdigest(), is_binary=is_binary)
    if is_small and not is_binary:
        keep(path, entry, b"".join(text))
    return entry


def _decompressed(blob: Iterator[bytes]) -> Callable[[int], bytes]:
    """Returns a function that reads the layer's archive. Like an engine, it goes by the first bytes, and not by the
    declared media type."""
    beginning = b""
    while len(beginning) < len(ZSTD) and (chunk := next(blob, b"")):
        beginning += chunk
    stream = io.BufferedReader(_ChunkReader(itertools.chain([beginning], blob)), CHUNK_BYTES)
    if beginning.startswith(GZIP):
        return gzip.GzipFile(fileobj=stream).read
    if beginning.startswith(ZSTD):
        return zstandard.ZstdDecompressor().stream_reader(stream, read_across_frames=True).read
    return stream.read


class _ChunkReader(io.RawIOBase):
    """The chunks of a download as a file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        self._rest = self._rest or memoryview(next(self._chunks, b""))
        count = min(len(buffer), len(self._rest))
        buffer[:count] = self._rest[:count]
        self._rest = self._rest[count:]
        return count
