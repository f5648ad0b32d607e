"""Makes up the datasets of the templates, in the formats in which users have their own.

`umbel new` runs before the template's framework is installed, so these functions need only NumPy. Silo 0 is the
server's sample.
"""

import gzip
import json
import struct
import zlib
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

CLASSES = ("healthy", "ill")
SHAPES = ("circle", "square", "triangle")
WORDS = "rested fit calm active walks eats sleeps today again mild tired pale cough fever dizzy pain".split()  # noqa: SIM905
REQUESTS = {"I lost my card": "cards", "My transfer is late": "payments", "I forgot my password": "online banking"}
FURTHER_SENTENCES = (" We will reply within {} days.", " Please keep the number of your case, which is {}.")


def write_table(path: Path, silo: int) -> None:
    """Each silo's features have another mean."""
    rows = np.random.default_rng(silo).normal(silo - 2, 1, (200 if silo else 5, 4)).round(3)
    lines = [",".join([*map(str, row), CLASSES[int(row @ [1, -2, 3, -1] > 0)]]) for row in rows]
    path.write_text("\n".join(["age,pressure,weight,pulse,label", *lines, ""]), "utf-8")


def write_patients(path: Path, silo: int) -> None:
    """Writes patients whose risk grows with age and blood pressure. Each silo has another mean age."""
    random = np.random.default_rng(silo)
    lines = ["age,pressure,sex,label"]
    for age, pressure in random.normal((50 + 4 * silo, 130), (11, 18), (400 if silo else 8, 2)).round():
        is_ill = random.logistic() < 0.06 * age + 0.05 * pressure - 10.5
        lines.append(f"{age:.0f},{pressure:.0f},{random.choice(['female', 'male'])},{CLASSES[int(is_ill)]}")
    path.write_text("\n".join([*lines, ""]), "utf-8")


def write_texts(path: Path, silo: int) -> None:
    """The two classes share a few words."""
    random = np.random.default_rng(silo)
    words = (WORDS[:10], WORDS[6:])
    lines = [f"{' '.join(random.choice(words[n % 2], 8))},{CLASSES[n % 2]}" for n in range(200 if silo else 5)]
    path.write_text("\n".join(["text,label", *lines, ""]), "utf-8")


def write_chats(path: Path, silo: int) -> None:
    """Writes a bank's answers to its customers. Each silo's answers are one sentence longer than the last one's."""
    random = np.random.default_rng(silo)
    lines = []
    for request in random.choice(list(REQUESTS), 30 if silo else 5):
        further = "".join(sentence.format(random.integers(2, 10)) for sentence in FURTHER_SENTENCES[: max(0, silo - 1)])
        prompt = f"{request}, and have waited for {random.integers(2, 30)} days."
        lines.append(json.dumps({"prompt": prompt, "answer": f"Our team for {REQUESTS[request]} will help.{further}"}))
    path.write_text("\n".join([*lines, ""]), "utf-8")


def write_scans(folder: Path, silo: int) -> None:
    """Each scan has its own shape, and a round organ with a lesion. Each silo's scanner has another level of noise."""
    random = np.random.default_rng(silo)
    for number in range(12 if silo else 1):
        shape = random.integers(26, 34, 3)
        from_organ = np.moveaxis(np.indices(shape.tolist()), 0, -1) - random.uniform(10, shape - 10)
        label = (np.linalg.norm(from_organ, axis=-1) < 10).astype(np.uint8)
        label[np.linalg.norm(from_organ - random.uniform(-2, 2, 3), axis=-1) < 6] = 2
        image = (40 + 80 * label + random.normal(0, 4 * silo, label.shape)).clip(0, 255).astype(np.uint8)
        for part, voxels in (("images", image), ("labels", label)):
            (folder / part).mkdir(parents=True, exist_ok=True)
            (folder / part / f"{number:02}.nii.gz").write_bytes(gzip.compress(_nifti(voxels), 1, mtime=0))


def _nifti(voxels: NDArray[np.uint8]) -> bytes:
    """Returns a NIfTI-1 file with voxels of one millimeter."""
    header = bytearray(352)
    struct.pack_into("<i", header, 0, 348)  # sizeof_hdr
    struct.pack_into("<8h", header, 40, 3, *voxels.shape, 1, 1, 1, 1)  # dim
    struct.pack_into("<2h", header, 70, 2, 8)  # datatype, bitpix
    struct.pack_into("<9f", header, 76, *[1] * 8, len(header))  # pixdim, vox_offset
    struct.pack_into("<h", header, 254, 1)  # sform_code
    struct.pack_into("<12f", header, 280, *np.eye(3, 4).flat)  # srow_x, srow_y, srow_z
    struct.pack_into("4s", header, 344, b"n+1")  # magic
    return bytes(header) + voxels.tobytes("F")


def write_shapes(folder: Path, silo: int) -> None:
    """Writes drawn shapes with COCO's annotations. Silo 2 has no triangles, and silo 3 holds out only empty images."""
    random = np.random.default_rng(silo)
    (folder / "images").mkdir(parents=True)
    categories = [{"id": number, "name": name} for number, name in enumerate(SHAPES, 1)]
    for part, count in (("train", 96 if silo else 2), ("val", 40 if silo else 2)):
        images: list[dict[str, Any]] = []
        annotations: list[dict[str, Any]] = []
        for number in range(count):
            objects = 0 if (silo, part) == (3, "val") else random.integers(4)
            pixels, boxes = _draw_shapes(random, random.integers(2 if silo == 2 else 3, size=objects).tolist())
            images.append({"id": number, "file_name": f"{part}-{number:02}.png", "width": 64, "height": 64})
            (folder / "images" / images[-1]["file_name"]).write_bytes(_png(pixels))
            for box in boxes:
                annotations.append({"id": len(annotations) + 1, "image_id": number, "iscrowd": 0, **box})
        coco = {"images": images, "annotations": annotations, "categories": categories}
        (folder / f"{part}.json").write_text(json.dumps(coco), "utf-8")


def _draw_shapes(random: np.random.Generator, shapes: list[int]) -> tuple[NDArray[np.uint8], list[dict[str, Any]]]:
    """Returns a noisy image of 64 × 64 pixels with a shape in some quarters, and their annotations."""
    pixels = random.normal(50, 10, (64, 64))
    boxes = []
    for shape, quarter in zip(shapes, random.permutation(4).tolist(), strict=False):
        side = int(random.integers(16, 29))
        left, top = (32 * half + int(random.integers(33 - side)) for half in divmod(quarter, 2))
        down, across = (np.indices((side, side)) + 0.5) / side - 0.5
        inside = (np.hypot(across, down) <= 0.5, abs(across) <= 0.5, abs(across) <= down / 2 + 0.25)[shape]
        pixels[top : top + side, left : left + side] += inside * random.normal((180, 70, 125)[shape], 10)
        boxes.append({"category_id": shape + 1, "bbox": [left, top, side, side], "area": int(inside.sum())})
    return pixels.clip(0, 255).astype(np.uint8), boxes


def _png(pixels: NDArray[np.uint8]) -> bytes:
    """Returns a PNG file in shades of gray."""
    height, width = pixels.shape
    rows = np.pad(pixels, ((0, 0), (1, 0)))  # each row begins with its filter, which is none
    chunks = (
        b"IHDR" + struct.pack(">2I5B", width, height, 8, 0, 0, 0, 0),
        b"IDAT" + zlib.compress(rows.tobytes()),
        b"IEND",
    )
    framed = (struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks)
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)
