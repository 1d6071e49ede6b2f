"""Makes stored data claim a later schema, with all checksums intact, as if a later version had written it."""

import hashlib
import json
import struct
from pathlib import Path

SNAPSHOT_HEADER_AT = len(b"KEYWARD SNAPSHOT") + 1
# A record of RocksDB's write-ahead log: checksum, length, type.
RECORD = struct.Struct("<IHB")
# Keys in a batch of RocksDB, after their lengths: the row with the Region's facts, and the sum of all rows.
REGION_ROW, SUM_ROW = b"\x06region", b"\x03sum\x08"


def set_snapshot_schema(path: Path, schema: int) -> None:
    """Changes the header and its digest (see `crates/server/snapshot/src/lib.rs`)."""
    data = path.read_bytes()
    start = SNAPSHOT_HEADER_AT + 4
    end = start + int.from_bytes(data[SNAPSHOT_HEADER_AT:start])
    header = json.dumps({**json.loads(data[start:end]), "schema": schema, "version": "99.0.0"}).encode()
    front = data[:SNAPSHOT_HEADER_AT] + len(header).to_bytes(4) + header
    path.write_bytes(front + hashlib.sha256(front).digest() + data[end + 32 :])


def set_region_schema(data_directory: Path, schema: int) -> None:
    """Changes the row with the Region's facts. The Region must be new, so that the row is in the write-ahead log."""
    (path,) = data_directory.glob("state/db-*/*.log")
    log = bytearray(path.read_bytes())
    start, length = read_length(log, log.rindex(REGION_ROW) + len(REGION_ROW))
    before = row_hash(log[start : start + length])
    log[start] = schema
    sum_at = log.rindex(SUM_ROW) + len(SUM_ROW)
    (total,) = struct.unpack_from("<Q", log, sum_at)
    struct.pack_into("<Q", log, sum_at, (total - before + row_hash(log[start : start + length])) % 2**64)
    at = 0
    while at < len(log):
        end = at + RECORD.size + RECORD.unpack_from(log, at)[1]
        struct.pack_into("<I", log, at, masked_crc32c(log[at + RECORD.size - 1 : end]))
        at = end
    path.write_bytes(log)


def read_length(data: bytearray, at: int) -> tuple[int, int]:
    """Reads a varint. Returns the position after it, and its value."""
    if data[at] < 0x80:
        return at + 1, data[at]
    end, rest = read_length(data, at + 1)
    return end, data[at] & 0x7F | rest << 7


def row_hash(value: bytearray) -> int:
    """Returns what the row adds to the sum (see `crates/server/raft/src/rocks/checksum.rs`)."""
    name = b"".join(struct.pack("<Q", len(part)) + part for part in [b"meta", b"region"])
    return int.from_bytes(hashlib.sha256(name + value).digest()[:8], "little")


def masked_crc32c(data: bytearray) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) % 2**32
