"""Downloads layers, and keeps their entries and a bounded amount of their text in memory."""

import contextlib
import itertools
from collections.abc import Callable, Collection, Iterator

from umbel.errors import CliError
from umbel_operator.image_diff import package_files, packages
from umbel_operator.image_diff.filesystem import Entries
from umbel_operator.image_diff.image import ImageSource, Layer
from umbel_operator.image_diff.layer import Entry, KeepContent, read_entries
from umbel_operator.image_diff.reference import ImageReference
from umbel_operator.image_diff.tar_format import InvalidLayerError

MOST_ENTRIES = 1_000_000  # in all layers that are read; an image with torch and CUDA has a twentieth of that
MOST_CACHED_BYTES = 16 * 2**20  # of the texts that are kept in case they have changed
MOST_METADATA_BYTES = 32 * 2**20


class UnreviewableImageError(CliError):
    """An image has a malformed or ambiguous layer."""

    def __init__(self, image: ImageReference, layer: Layer, cause: InvalidLayerError) -> None:
        super().__init__(f"{image}: cannot be reviewed because of its layer {layer.digest}: {cause}")
        self.image = image


@contextlib.contextmanager
def naming_layer(source: ImageSource, layer: Layer) -> Iterator[None]:
    """Turns an InvalidLayerError into an error that names the image and the layer."""
    try:
        yield
    except InvalidLayerError as error:
        raise UnreviewableImageError(source.image, layer, error) from None


class _Cache(dict[str, bytes]):
    """File contents by digest, up to a total size."""

    def __init__(self, capacity: int) -> None:
        self._free_bytes = capacity

    def offer(self, digest: str, content: bytes) -> None:
        if digest not in self and len(content) <= self._free_bytes:
            self[digest] = content
            self._free_bytes -= len(content)


class LayerReader:
    """Downloads layers and remembers their entries. ``announce`` is called before each download.

    Attributes:
        metadata: The contents of package metadata files, by digest.
    """

    def __init__(self, announce: Callable[[Layer], None]) -> None:
        self.metadata = _Cache(MOST_METADATA_BYTES)
        self._announce = announce
        self._entries: dict[Layer, Entries] = {}
        self._count = 0
        self._texts = _Cache(MOST_CACHED_BYTES)

    def entries(self, source: ImageSource, layer: Layer) -> Entries:
        if layer not in self._entries:
            room = MOST_ENTRIES - self._count
            entries = list(itertools.islice(self._download(source, layer, self._cache), room + 1))
            if len(entries) > room:
                raise CliError(f"{source.image}: the layers to compare have more than {MOST_ENTRIES:,} entries")
            self._count += len(entries)
            self._entries[layer] = entries
        return self._entries[layer]

    def texts(self, source: ImageSource, layer: Layer, digests: Collection[str]) -> dict[str, bytes]:
        """Returns the contents of these text files. If they are not all cached, it reads the layer again."""
        caches = (self._texts, self.metadata)
        found = {digest: cache[digest] for cache in caches for digest in digests if digest in cache}

        def keep(_path: str, entry: Entry, content: bytes) -> None:
            if entry.content in digests:
                found[entry.content] = content

        if len(found) < len(digests):
            for _ in self._download(source, layer, keep):
                pass
        return found

    def _cache(self, path: str, entry: Entry, content: bytes) -> None:
        if package_files.is_metadata(path) or path == packages.DEBIAN_STATUS:
            self.metadata.offer(entry.content, content)
        elif entry.is_shown and not package_files.in_site_packages(path):  # package code is rarely shown
            self._texts.offer(entry.content, content)

    def _download(self, source: ImageSource, layer: Layer, keep: KeepContent) -> Iterator[tuple[str, Entry]]:
        self._announce(layer)
        with naming_layer(source, layer):
            yield from read_entries(source.blob(layer.digest, layer.size), layer.diff_id, keep)
