"""Devices whose speeds come from a CSV file."""

from pathlib import Path
from typing import Any

import pytest

from umbel.job import JobError
from umbel.runner.reporting import write_report
from umbel.simulation.population.devices import Devices
from umbel.simulation.settings import SimulationPlan, prepare, read
from umbel.simulation.trace import Trace

from .histories import history
from .stage import example, plan, run


def traced(folder: Path, content: bytes, population: int = 12, **device: Any) -> SimulationPlan:
    (folder / "devices.csv").write_bytes(content)
    return plan(population=population, device={"trace": folder / "devices.csv", **device})


def test_a_round_lasts_as_long_as_its_slowest_device(tmp_path: Path) -> None:
    (tmp_path / "devices.csv").write_text("seconds\n1\n2\n17\n4\n5\n")
    (tmp_path / "simulation.yaml").write_text("device: {trace: devices.csv}")
    made, _ = run(tmp_path, prepare(example(), read(tmp_path), {}))
    assert [record["seconds"]["train"] for record in history(made)] == [17, 17, 17]
    (tmp_path / "devices.csv").unlink()
    assert "4 s for a training task, the median of 5 in a trace" in write_report(made).read_text()


def test_clients_are_spread_evenly_over_the_rows(tmp_path: Path) -> None:
    devices = Devices(traced(tmp_path, b"seconds,mbit\n1,8\n2,4"), takes_partial=True, down=10**6, up=2 * 10**6)
    assert [devices.seconds(f"client-{n}") for n in range(1, 13)] == [1] * 6 + [2] * 6
    assert devices.transfers("client-12") == pytest.approx((2, 4))
    longer = Devices(traced(tmp_path, b"seconds\n" + b"1\n" * 50 + b"2\n" * 50), takes_partial=True)
    assert [longer.seconds(f"client-{n}") for n in range(1, 13)] == [1] * 6 + [2] * 6


@pytest.mark.parametrize(
    "content",
    [
        b"mbit, Seconds\r\n80, 21.5\r\n\r\n6, 140\r\n,\r\n",
        "Geräte\n\nGerät;seconds;mbit\ngroß;21,5;80\nklein;140;6".encode("cp1252"),
        b"seconds\tmbit\n21.5\t80\n1.4E2\t6\n",
        '"seconds","mbit",name\n21.5,80,"a, b"\n140,6\n'.encode("utf-8-sig"),
    ],
    ids=["typed", "German spreadsheet", "tabs", "quoted"],
)
def test_a_trace_is_read_as_people_save_it(tmp_path: Path, content: bytes) -> None:
    assert traced(tmp_path, content).trace == Trace((21.5, 140), (80, 6))


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"seconds,mbit\n1,2\n,3", "line 3 has no seconds; add the value"),
        (b"seconds,mbit\n1", "line 2 has no mbit"),
        (b"seconds\nNaN", "line 2: seconds 'NaN' is not a positive number"),
        (b"seconds\n0", "line 2: seconds '0' is not a positive number"),
        (b"seconds\n1,5", "line 2 has more cells than the header"),
        (b'seconds\n"1,500"', "line 2: seconds '1,500' is ambiguous; write 1.5000 or 1500"),
        (b"seconds;mbit\n21,5;1\n1.250;1", "line 3: seconds '1.250' is ambiguous; write 1.2500 or 1250"),
        (
            b"seconds;mbit\n1.250,5;1",
            "line 2: seconds '1.250,5' is not a positive number; write it like 1234.5, without",
        ),
        (b"seconds,seconds\n1,2", "has two columns seconds"),
        (b"name,seconds\na,1\nTotal,1", "line 3 is a 'Total' and not a device"),
        (b"time\n1", "has no column seconds"),
        (
            "seconds\n1".encode("utf-16"),
            "has no column seconds; add a header line like seconds,mbit, and save it as CSV in UTF-8",
        ),
        (b"seconds\n1\xb5", "line 2: seconds '1\ufffd' is not a positive number"),
        (b"seconds\n", "has no devices"),
    ],
)
def test_a_fault_names_the_field_and_the_line(tmp_path: Path, content: bytes, said: str) -> None:
    with pytest.raises(JobError) as caught:
        traced(tmp_path, content)
    assert f"device.trace: {tmp_path}/devices.csv: {said}" in str(caught.value)


def test_a_trace_that_is_missing_or_contradicted_is_refused(tmp_path: Path) -> None:
    with pytest.raises(JobError, match=r"device\.trace: .* cannot be read \(No such file"):
        plan(device={"trace": tmp_path / "none.csv"})
    with pytest.raises(JobError, match=r"device\.seconds: cannot be combined with device\.trace"):
        traced(tmp_path, b"seconds\n1", seconds=60)
