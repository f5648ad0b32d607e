"""The page "From your systems to a dataset". tests/e2e/cohort.py follows its recipe for OMOP."""

import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
import pytest
from docs.data_page import dataset, recipe
from unit.operator.agent.silo import site_file

from umbel.tables.table import Table


@pytest.mark.parametrize("format", ["parquet", "csv"])
def test_a_folder_of_parts(tmp_path: Path, format: str) -> None:
    write = pyarrow.csv.write_csv if format == "csv" else pyarrow.parquet.write_table
    write(pa.table({"age": [31, 47], "died": [0, 1]}), tmp_path / "000000_0")
    write(pa.table({"age": [58], "died": [0]}), tmp_path / "000001_0")
    admissions = dataset("admissions")
    admissions["table"]["format"] = format
    settings = site_file(datasets={"admissions": admissions}).datasets["admissions"].table
    with Table.open(tmp_path, {"age": {}}, settings) as table:
        assert [age for batch in table.batches() for age in batch["age"]] == [31, 47, 58]


def write_series(folder: Path, volume: np.ndarray) -> None:
    from pydicom import Dataset, uid

    folder.mkdir(parents=True)
    series = {"StudyInstanceUID": uid.generate_uid(), "SeriesInstanceUID": uid.generate_uid(), "SeriesNumber": 1}
    geometry = {"PixelSpacing": [0.5, 0.5], "SliceThickness": 2, "ImageOrientationPatient": [1, 0, 0, 0, 1, 0]}
    for number, pixels in enumerate(volume, 1):
        image = Dataset()
        image.update({**series, **geometry, "SOPClassUID": uid.CTImageStorage, "Modality": "CT"})
        image.update({"InstanceNumber": number, "ImagePositionPatient": [0, 0, 2 * number]})
        image.set_pixel_data(pixels, "MONOCHROME2", 16)
        image.save_as(folder / f"{number}.dcm", enforce_file_format=True)


@pytest.mark.frameworks
def test_dicom_becomes_nifti(tmp_path: Path) -> None:
    import nibabel

    volume = np.arange(4 * 8 * 6, dtype=np.int16).reshape(4, 8, 6)
    write_series(tmp_path / "dicom/case-1", volume)
    commands = "\n".join(line.removeprefix("$ ") for line in recipe("console", "dcm2niix").splitlines())
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    subprocess.run(["sh", "-ec", commands], cwd=tmp_path, env=environment, check=True)
    (file,) = tmp_path.glob("scans/*/*")
    scan = nibabel.as_closest_canonical(nibabel.load(file))
    assert (file.name, scan.header.get_zooms()) == ("case-1.nii.gz", (0.5, 0.5, 2))
    # DICOM's first two axes point to the left and the back, and NIfTI's to the right and the front.
    np.testing.assert_array_equal(scan.get_fdata(), volume.T[::-1, ::-1])
