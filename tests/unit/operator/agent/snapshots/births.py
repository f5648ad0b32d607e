"""A made-up cohort with the types that go wrong on their way from a warehouse, and the program that has exported it.

The folders in `exports` are what Spark 4.3.0 and DuckDB 2.0.1 write by default in Berlin. To write them anew, run this
file with a Python that has `pyspark` and `duckdb`.
"""

import os
import random
import shutil
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

EXPORTS = Path(__file__).parent / "exports"
ZONE = "Europe/Berlin"
NOTES = ('said "no", left', "0,5", "scans\\", "Zoë")
COLUMNS = ("id", "born", "discharged", "insured_until", "weight", "twin", "note", "ward")


def make_rows() -> list[tuple[Any, ...]]:
    """Both timestamps are local midnights. Every weight, like 3.251, could also be read as a number of thousands."""
    chance = random.Random(7)

    def midnight(day: date) -> datetime:
        return datetime(day.year, day.month, day.day, tzinfo=ZoneInfo(ZONE))

    rows = []
    for number in range(160):
        born = date(2020, 1, 1) + timedelta(chance.randrange(366))
        discharged = midnight(born + timedelta(chance.randrange(2, 9)))
        until = midnight(born + timedelta(chance.randrange(30, 90)) if number % 2 else date(9999, 12, 31))
        weight = Decimal(chance.randrange(2501, 4400, 10)) / 1000
        twin = None if number % 5 == 0 else number % 3 == 0
        rows.append(
            (number, born, discharged, until, weight, twin, NOTES[number // 40], "north" if number % 4 else None)
        )
    return rows


def as_sql_values(*, with_offsets: bool) -> str:
    """Returns the rows for an INSERT. A text is in standard SQL, in which a backslash means nothing."""

    def literal(value: Any) -> str:
        if isinstance(value, datetime) and not with_offsets:
            value = value.replace(tzinfo=None)
        return "NULL" if value is None else f"'{value}'" if isinstance(value, str | date) else str(value)

    return ", ".join(f"({', '.join(map(literal, row))})" for row in make_rows())


def export_with_duckdb() -> None:
    import duckdb

    types = ("int", "date", "timestamptz", "timestamptz", "decimal(5, 3)", "boolean", "text", "text")
    duckdb.sql(
        f"SET TimeZone = '{ZONE}'; CREATE TABLE births ({', '.join(map(' '.join, zip(COLUMNS, types, strict=True)))})"
    )
    duckdb.sql(f"INSERT INTO births VALUES {as_sql_values(with_offsets=True)}")
    for format in ("parquet", "csv"):
        duckdb.sql(f"COPY births TO '{EXPORTS}/duckdb-{format}' (FORMAT {format}, PARTITION_BY (ward))")


def export_with_spark() -> None:
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    from pyspark.sql import SparkSession

    settings = {"spark.ui.enabled": "false", "spark.driver.host": "127.0.0.1", "spark.sql.session.timeZone": ZONE}
    spark = SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()
    types = ("int", "date", "timestamp", "timestamp", "decimal(5, 3)", "boolean", "string", "string")
    births = spark.createDataFrame(make_rows(), ", ".join(map(" ".join, zip(COLUMNS, types, strict=True))))
    births.write.partitionBy("ward").parquet(f"{EXPORTS}/spark-parquet")
    births.write.partitionBy("ward").csv(f"{EXPORTS}/spark-csv", header=True)
    spark.stop()


if __name__ == "__main__":
    shutil.rmtree(EXPORTS, ignore_errors=True)
    EXPORTS.mkdir()
    export_with_duckdb()
    export_with_spark()
