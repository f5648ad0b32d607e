"""The bill of materials of `make release` lists what a container of the image would see."""

import gzip
import io
import json
import runpy
import tarfile
from pathlib import Path

import pytest
import zstandard

SBOM = runpy.run_path(str(Path(__file__).parents[2] / "hack/sbom.py"))
STATUS = b"""Package: libstdc++6
Status: install ok installed
Architecture: amd64
Source: gcc-12 (2:12.2-rc1-14)
Version: 1:12.2+deb12u1
Description: a library
 .
 with more lines

Package: removed
Status: deinstall ok config-files
Architecture: all
Version: 1
"""


def tar(files: dict[str, bytes]) -> bytes:
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return made.getvalue()


def wheel(folder: str, name: str, version: str) -> dict[str, bytes]:
    return {f"{folder}/{name}-{version}.dist-info/METADATA": f"Name: {name}\nVersion: {version}\n".encode()}


def test_later_layers_replace_and_delete_packages() -> None:
    base = {"./var/lib/dpkg/status": STATUS, "usr/lib/os-release": b'ID=debian\nVERSION_ID="12"\n'}
    base["usr/local/include/python3.13/patchlevel.h"] = b'#define PY_VERSION              "3.13.1"\n'
    first = wheel("opt", "pip", "23") | wheel("opt", "ml_dtypes", "0.5") | wheel("tmp", "gone", "1")
    second = {"opt/.wh.pip-23.dist-info": b"", **wheel("opt", "pip", "25"), "tmp/.wh..wh..opq": b""}
    layers = {"c": zstandard.compress(tar(second)), "a": tar(base), "b": gzip.compress(tar(first))}
    archive = tar({**layers, "config.json": b"{}", "manifest.json": b'[{"Layers": ["a", "b", "c"]}]'})
    written = json.loads(SBOM["document"]("r/umbel", "1", "sha256:0", SBOM["components"](io.BytesIO(archive))))
    assert written["metadata"]["component"]["bom-ref"] == "r/umbel@sha256:0", "the release workflow signs this"
    system, *packages = written["components"]
    assert (system["type"], system["name"], system["version"]) == ("operating-system", "debian", "12")
    source = {one["name"].removeprefix("aquasecurity:trivy:"): one["value"] for one in packages[0]["properties"]}
    assert source == {"SrcName": "gcc-12", "SrcEpoch": "2", "SrcVersion": "12.2-rc1", "SrcRelease": "14"}
    assert [one["purl"] for one in packages] == [
        "pkg:deb/debian/libstdc%2B%2B6@1:12.2%2Bdeb12u1?arch=amd64&distro=debian-12&upstream=gcc-12%402:12.2-rc1-14",
        "pkg:generic/python@3.13.1",
        "pkg:pypi/ml-dtypes@0.5",
        "pkg:pypi/pip@25",
    ]


def test_an_unreadable_layer_is_not_left_out() -> None:
    archive = tar({"a": b"?" * 2000, "manifest.json": b'[{"Layers": ["a"]}]'})
    with pytest.raises(ValueError, match="a is missing from its archive, or has an unknown format"):
        SBOM["components"](io.BytesIO(archive))
