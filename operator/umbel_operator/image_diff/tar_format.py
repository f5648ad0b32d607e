"""A strict, streaming tar reader that accepts only the header forms that image builders write.

Container engines use Go's tar reader. Python's `tarfile` resolves conflicting headers differently and does not expose
the conflict, so the same archive could show one file here and unpack another in the silo.

An entry is a USTAR or GNU header, preceded either by one PAX header or by GNU long names, but never by both.
"""

import re
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass

BLOCK_BYTES = 512
CHUNK_BYTES = 64 * 1024
MAX_EXTENSION_BYTES = 2**20
MAX_ATTRIBUTES = 32  # of one entry, because they stay in memory
MAX_ID = 2**32 - 2  # chown ignores the next value, and larger ones wrap around

FILE = "file"
FOLDER = "folder"
LINK = "link"
HARD_LINK = "hard link"
CHARACTER_DEVICE = "character device"
BLOCK_DEVICE = "block device"
# For each type flag: the kind of entry, and the type bits that older builders repeat in the mode.
_KINDS = {
    b"0": (FILE, stat.S_IFREG),
    b"\0": (FILE, stat.S_IFREG),
    b"1": (HARD_LINK, stat.S_IFREG),
    b"2": (LINK, stat.S_IFLNK),
    b"3": (CHARACTER_DEVICE, stat.S_IFCHR),
    b"4": (BLOCK_DEVICE, stat.S_IFBLK),
    b"5": (FOLDER, stat.S_IFDIR),
    b"6": ("named pipe", stat.S_IFIFO),
}
_PAX = b"x"
_GNU_NAMES = {b"L": "path", b"K": "linkpath"}  # with the equivalent PAX keys
_USTAR_MAGIC = b"ustar\x0000"
_GNU_MAGIC = b"ustar  \0"
_PAX_OVERRIDES = ("path", "linkpath", "size", "uid", "gid")
_PAX_IGNORED = ("hdrcharset", "uname", "gname", "mtime", "atime", "ctime")

# The fields of a header block.
_NAME = slice(0, 100)
_MODE = slice(100, 108)
_UID = slice(108, 116)
_GID = slice(116, 124)
_SIZE = slice(124, 136)
_CHECKSUM = slice(148, 156)
_TYPE = slice(156, 157)
_LINK_TARGET = slice(157, 257)
_MAGIC = slice(257, 265)
_DEVICE = (slice(329, 337), slice(337, 345))
_USTAR_PREFIX = slice(345, 500)
_USTAR_UNUSED = slice(500, 512)
_GNU_TIMES = (slice(345, 357), slice(357, 369))
_GNU_UNUSED = slice(369, 512)

_OCTAL = re.compile(rb" *([0-7]*)[ \0]*")
_PAX_RECORD_START = re.compile(rb"([1-9][0-9]{0,6}) ([^=\0]+)=")
# gzip, bzip2, xz, zstd, and zstd's skippable frames
_COMPRESSED = re.compile(rb"\x1f\x8b|BZh|\xfd7zXZ|\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")


class InvalidLayerError(Exception):
    """A layer is malformed, or container engines could unpack it in different ways."""


@dataclass(frozen=True, slots=True)
class Header:
    """The metadata of one entry, with its PAX or GNU extensions applied.

    Attributes:
        device: The major and minor number, such as "1:3".
        attributes: The remaining PAX records, such as extended attributes.
    """

    name: str
    kind: str
    mode: int
    uid: int
    gid: int
    size: int
    link_target: str
    device: str
    attributes: dict[str, str]


def read_archive(read: Callable[[int], bytes]) -> Iterator[tuple[Header, Iterator[bytes]]]:
    """Yields each entry's header and content. The content is readable until the next entry is requested.

    Args:
        read: Returns the requested number of bytes, or fewer at the end of the archive.

    Raises:
        InvalidLayerError: The archive is malformed or ambiguous.
    """
    block = read(BLOCK_BYTES)
    if _COMPRESSED.match(block):  # an engine would decompress it, even if it is a valid header too
        raise InvalidLayerError("it is compressed twice, or with a method other than gzip or zstd")
    while any(block):
        header = _read_header(block, read)
        content = _read_content(read, header.size)
        yield header, content
        for _ in content:
            pass
        block = read(BLOCK_BYTES)
    while padding := read(CHUNK_BYTES):
        if padding.strip(b"\0"):
            raise InvalidLayerError("it has data after the end of its archive")


def _read_content(read: Callable[[int], bytes], size: int) -> Iterator[bytes]:
    for start in range(0, size, CHUNK_BYTES):
        count = min(CHUNK_BYTES, size - start)
        padded_count = count + -count % BLOCK_BYTES
        chunk = read(padded_count)
        if len(chunk) < padded_count:
            raise InvalidLayerError("it is truncated")
        yield chunk[:count]


def _read_header(block: bytes, read: Callable[[int], bytes]) -> Header:
    """Reads the extension headers that start at ``block``, if any, and the header that they extend."""
    extensions: set[bytes] = set()
    records: dict[str, str] = {}
    while True:
        _check_block(block)
        flag = block[_TYPE]
        if flag != _PAX and flag not in _GNU_NAMES:
            return _parse_header(block, records)
        if flag in extensions or (extensions and _PAX in {flag, *extensions}):
            raise InvalidLayerError("an entry has conflicting extension headers")
        extensions.add(flag)
        size = _number(block[_SIZE])
        if size > MAX_EXTENSION_BYTES:
            raise InvalidLayerError(f"it has a header of more than {MAX_EXTENSION_BYTES:,} bytes")
        data = b"".join(_read_content(read, size))
        records |= _parse_pax(data) if flag == _PAX else {_GNU_NAMES[flag]: _string(data)}
        block = read(BLOCK_BYTES)


def _check_block(block: bytes) -> None:
    if len(block) < BLOCK_BYTES:
        raise InvalidLayerError("it is truncated")
    if block[_MAGIC] not in (_USTAR_MAGIC, _GNU_MAGIC):
        raise InvalidLayerError("a header is not in the USTAR, PAX or GNU tar format")
    if _number(block[_CHECKSUM]) != sum(block) - sum(block[_CHECKSUM]) + sum(b" " * 8):
        raise InvalidLayerError("a header has a wrong checksum")
    if block[_MAGIC] == _GNU_MAGIC:
        # Go reads invalid times as a prefix of the name.
        is_plain = all(_OCTAL.fullmatch(block[field]) for field in _GNU_TIMES) and not any(block[_GNU_UNUSED])
    else:
        is_plain = not any(block[_USTAR_UNUSED])  # a mark here selects the STAR format, whose prefix is shorter
    if not is_plain:
        raise InvalidLayerError("a header mixes the fields of two tar formats")


def _parse_header(block: bytes, records: dict[str, str]) -> Header:
    if any(records.get(key) == "" for key in _PAX_OVERRIDES):
        raise InvalidLayerError("an extension header has an empty value")
    prefix = _string(block[_USTAR_PREFIX]) if block[_MAGIC] == _USTAR_MAGIC else ""
    name = records.get("path") or (f"{prefix}/" if prefix else "") + _string(block[_NAME])
    if block[_TYPE] not in _KINDS or any(key.startswith("GNU.sparse.") for key in records):
        raise InvalidLayerError(f"{name:.200} is a sparse file, a global header or another unsupported kind of entry")
    kind, type_bits = _KINDS[block[_TYPE]]
    mode = _number(block[_MODE])
    size, uid, gid = (
        _decimal(records[key]) if key in records else _number(block[field])
        for key, field in (("size", _SIZE), ("uid", _UID), ("gid", _GID))
    )
    if kind == HARD_LINK and mode & ~0o7777 == stat.S_IFLNK:  # buildah writes the type of the link's target
        type_bits = stat.S_IFLNK
    if (size and kind != FILE) or (name.endswith("/") and kind != FOLDER) or mode & ~0o7777 not in (0, type_bits):
        raise InvalidLayerError(f"{name:.200} is a {kind}, but has the size, name or mode of another kind of entry")
    if max(uid, gid) > MAX_ID:
        raise InvalidLayerError(f"{name:.200} has an invalid owner")
    attributes = {key: value for key, value in records.items() if key not in _PAX_OVERRIDES + _PAX_IGNORED}
    if len(attributes) > MAX_ATTRIBUTES:
        raise InvalidLayerError(f"{name:.200} has more than {MAX_ATTRIBUTES} extended attributes")
    return Header(
        name=name,
        kind=kind,
        mode=mode & 0o7777,
        uid=uid,
        gid=gid,
        size=size,
        link_target=records.get("linkpath") or _string(block[_LINK_TARGET]),
        device=":".join(str(_number(block[field])) for field in _DEVICE),
        attributes=attributes,
    )


def _parse_pax(data: bytes) -> dict[str, str]:
    """Parses lines of the form ``LENGTH KEY=VALUE``, where the length counts the whole line."""
    records: dict[str, str] = {}
    start = 0
    while start < len(data):
        match = _PAX_RECORD_START.match(data, start)
        end = start + int(match[1]) if match else 0
        if match is None or end <= match.end() or data[end - 1 : end] != b"\n":
            raise InvalidLayerError("it has a malformed PAX header")
        key = decode(match[2])
        if key in records:
            raise InvalidLayerError("a PAX header repeats a key")
        records[key] = decode(data[match.end() : end - 1])
        start = end
    return records


def _number(field: bytes) -> int:
    if field[0] == 0x80:  # GNU's binary form for large values
        return int.from_bytes(field[1:])
    match = _OCTAL.fullmatch(field)
    if match is None:
        raise InvalidLayerError("a header has an invalid number")
    return int(match[1] or b"0", 8)


def _decimal(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,18}", text):
        raise InvalidLayerError("a header has an invalid number")
    return int(text)


def _string(field: bytes) -> str:
    return decode(field.partition(b"\0")[0])


def decode(data: bytes) -> str:
    """Decodes UTF-8 without losing invalid bytes, so that different names stay different."""
    return data.decode("utf-8", "surrogateescape")
