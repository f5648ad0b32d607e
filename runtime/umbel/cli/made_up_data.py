"""Makes up the datasets of the templates, in the formats in which users have their own.

`umbel new` runs before the template's framework is installed, so these functions need only NumPy. Silo 0 is the
server's sample.
"""

import gzip
import json
import struct
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

CLASSES = ("healthy", "ill")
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
