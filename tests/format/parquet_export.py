"""Compares Parquet exports, as DuckDB and pyarrow read them, with JSON lines exports of the same records.

Usage: parquet_export.py ARCHIVE_DIRECTORY CASES_AS_JSON. It is run by tests/tests/api/export_import/parquet.rs.
"""

import base64
import json
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MAX_TIMESTAMP = 9_200_000_000_000_000


def binary(value):
    if isinstance(value, dict):
        return base64.b64decode(value["base64"])
    return None if value is None else value.encode()


def expected_rows(case):
    """Yields every column except `time`, which JSON lines lack."""
    for line in Path(case["lines"]).read_bytes().splitlines():
        row = {"tenant": "default", "stream": case["stream"], **json.loads(line)}
        if "topic" in row:
            continue
        row["topic"] = row["stream"]
        if row.setdefault("partition", 0):
            row["stream"] += f"~{row['partition']}"
        if not case["text"]:
            row["key"], row["value"] = binary(row["key"]), binary(row["value"])
        row["headers"] = [{"name": name, "value": binary(value)} for name, value in row["headers"]]
        if abs(row["timestamp"]) > MAX_TIMESTAMP:
            row["timestamp"] = None
        yield row


def read_with_pyarrow(case):
    table = pq.ParquetFile(case["file"]).read()
    # As numbers, because some timestamps are beyond Python's dates.
    for at, name, unit in [(3, "timestamp", "ms"), (4, "time", "us")]:
        assert table[name].type == pa.timestamp(unit, "UTC"), table.schema
        table = table.set_column(at, name, table[name].cast(pa.int64()))
    return table.to_pylist()


def read_with_duckdb(case):
    connection = duckdb.connect(config={"autoinstall_known_extensions": False})
    query = """
        SELECT * REPLACE (epoch_us("timestamp") // 1000 AS "timestamp", epoch_us("time") AS "time") FROM read_parquet(?)
    """
    result = connection.execute(query, [case["file"]])
    names = [column[0] for column in result.description]
    return [dict(zip(names, row, strict=True)) for row in result.fetchall()]


def check(archive, case):
    metadata = {key.decode(): value.decode() for key, value in pq.read_metadata(case["file"]).metadata.items()}
    exported = (datetime.fromisoformat(metadata.pop("duramen.time")) - EPOCH) // timedelta(microseconds=1)
    assert exported == case["report"]["time"], (exported, case)
    expected = list(expected_rows(case))
    assert int(metadata.pop("duramen.null_timestamps", 0)) == sum(row["timestamp"] is None for row in expected)
    assert bool(metadata.pop("duramen.topics", None)) == any(row["partition"] for row in expected)
    assert metadata == {"duramen.archive": archive["archive"], "duramen.branch": case["report"]["branch"]}, metadata
    for read in (read_with_pyarrow, read_with_duckdb):
        for found, wanted in zip(read(case), expected, strict=True):
            assert exported - 3_600_000_000 < found.pop("time") <= exported, (read.__name__, found)
            assert found == wanted, (read.__name__, found, wanted)


if __name__ == "__main__":
    identity = json.loads((Path(sys.argv[1]) / "archive.json").read_text())["body"]
    for each in json.loads(sys.argv[2]):
        check(identity, each)
