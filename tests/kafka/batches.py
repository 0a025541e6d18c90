"""Builds and parses record batches."""

import struct
import time
from collections.abc import Sequence

from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from kafka.record.memory_records import MemoryRecords
from kafka.record.util import calc_crc32c

# Positions in a batch's header. The checksum covers everything from the attributes.
CHECKSUM, ATTRIBUTES, MAX_TIMESTAMP = 17, 21, 35


def numbered(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{number}" for number in range(count)]


def batch(
    values: Sequence[str | None], *, key: bytes | None = None, producer: int = -1, sequence: int = -1, timestamp: int | None = None
) -> bytes:
    """The records' timestamps are one millisecond apart."""
    builder = DefaultRecordBatchBuilder(2, 0, False, producer, -1 if producer < 0 else 0, sequence, 1 << 30)
    first = timestamp or int(time.time() * 1000)
    for offset, value in enumerate(values):
        builder.append(offset, first + offset, key, None if value is None else value.encode(), [])
    return bytes(builder.build())


def without_max_timestamp(original: bytes) -> bytes:
    changed = bytearray(original)
    struct.pack_into(">q", changed, MAX_TIMESTAMP, -1)
    struct.pack_into(">I", changed, CHECKSUM, calc_crc32c(bytes(changed[ATTRIBUTES:])))
    return bytes(changed)


def parse(records: bytes) -> list[DefaultRecordBatch]:
    batches = list(iter(MemoryRecords(bytes(records)).next_batch, None))
    assert all(found.validate_crc() for found in batches), "a batch has a wrong checksum"
    return batches
