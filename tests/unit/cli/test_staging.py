"""Sorting a job's files into image layers keeps every file at its path."""

from pathlib import Path

from umbel.images import staging


def read_files(folder: Path) -> dict[str, bytes]:
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def test_each_layer_keeps_its_subdirectories(tmp_path: Path) -> None:
    code = {"train.py": b"import nets.unet", "nets/unet.py": b"depth = 4"}
    small = {"config.json": b"0", "nets/config.json": b"1", "nets/large/config.json": b"2"}
    large = {"nets/large/weights.bin": bytes(2**18), "nets/tables.py": b"#" * 2**18}
    for name, content in (code | small | large).items():
        (tmp_path / "app" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "app" / name).write_bytes(content)
    staging.sort_files(tmp_path / "app", tmp_path / "layers")
    assert read_files(tmp_path / "app") == code
    assert read_files(tmp_path / "layers/small") == small
    assert read_files(tmp_path / "layers/large") == large
