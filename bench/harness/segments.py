"""Counts a topic's records by the headers of the batches in the broker's files, far faster than a consumer."""

import struct
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

# Of a batch: its length after the first 12 bytes, its attributes, its producer and its number of records.
HEADER = struct.Struct(">8xi9xh20xq6xi")
CODEC, LZ4, TRANSACTIONAL, CONTROL = 0x07, 3, 0x10, 0x20
# The byte of a marker's record that is 1 for a commit, and 0 for an abort.
OUTCOME = 8
# librdkafka leaves a batch as it is if compression would enlarge it.
COMPRESSIBLE_BYTES = 4096


@dataclass
class Census:
    committed: int = 0
    undecided: int = 0
    without_lz4: int = 0


def census(data: Path, topic: str) -> Census:
    found = Census()
    for partition in data.glob(f"{topic}-[0-9]"):
        pending = Counter[int]()
        for path in sorted(partition.glob("*.log")):
            with path.open("rb", buffering=0) as file:
                while len(start := file.read(HEADER.size + OUTCOME + 1)) >= HEADER.size:
                    length, attributes, producer, records = HEADER.unpack_from(start)
                    file.seek(12 + length - len(start), 1)
                    if attributes & CONTROL:
                        # A marker that is half written decides nothing yet.
                        if len(start) > HEADER.size + OUTCOME:
                            found.committed += pending.pop(producer, 0) * start[-1]
                    elif attributes & TRANSACTIONAL:
                        pending[producer] += records
                    else:
                        found.committed += records
                    if attributes & CODEC != LZ4 and length > COMPRESSIBLE_BYTES:
                        found.without_lz4 += records
        found.undecided += pending.total()
    return found
