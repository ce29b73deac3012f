"""A Kafka client that only decrypts, checks and decompresses batches, and can produce them again.

It never looks at a record, so Python runs once for each batch, block and record of TLS. C libraries do the rest.
Source: Kafka's documentation, "Protocol" and "Message Format".
"""

import socket
import ssl
import struct
from collections.abc import Iterator

import crc32c  # type: ignore[import-not-found]
import lz4.block  # type: ignore[import-not-found]
from scramp import ScramClient  # type: ignore[import-not-found]

from bench.harness.process import BenchError
from bench.harness.security import MECHANISM, USER, Security
from bench.harness.segments import CODEC, CONTROL, HEADER, LZ4

# The key and the version of each request.
PRODUCE = (0, 3)
FETCH = (1, 4)
SASL_HANDSHAKE = (17, 1)
SASL_AUTHENTICATE = (36, 0)
FETCH_BYTES = 4 << 20
TIMEOUT_S = 60
# Places in a batch.
CHECKSUM = 17
ATTRIBUTES = 21
LAST_OFFSET_DELTA = 23
PRODUCER = 43
RECORD_COUNT = 57
# The start of a frame with independent blocks of 64 KiB, which librdkafka and Java write.
LZ4_FRAME = b"\x04\x22\x4d\x18\x60\x40\x82"
LZ4_BLOCK_BYTES = 64 << 10
LZ4_IS_STORED = 1 << 31


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def sized(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def one_partition(topic: str, partition: int) -> bytes:
    """The start of a list of one topic with one partition, in requests and in answers."""
    return struct.pack(">i", 1) + string(topic) + struct.pack(">ii", 1, partition)


def check_error(answer: memoryview, place: int) -> None:
    if code := struct.unpack_from(">h", answer, place)[0]:
        raise BenchError(f"The broker answers with the error {code}.")


class Connection:
    """One connection with TLS and SCRAM. An answer is valid until the next request."""

    def __init__(self, security: Security) -> None:
        host, _, port = security.address.partition(":")
        plain = socket.create_connection((host, int(port)), TIMEOUT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        context = ssl.create_default_context(cafile=security.directory / "authority.pem")
        self.socket = context.wrap_socket(plain, server_hostname=host)
        self.buffer = memoryview(bytearray(2 * FETCH_BYTES))
        check_error(self.ask(SASL_HANDSHAKE, string(MECHANISM)), 0)
        login = ScramClient([MECHANISM], USER, security.password)
        login.set_server_first(self.authenticate(login.get_client_first()))
        login.set_server_final(self.authenticate(login.get_client_final()))

    def close(self) -> None:
        self.socket.close()

    def authenticate(self, message: str) -> str:
        answer = self.ask(SASL_AUTHENTICATE, sized(message.encode()))
        check_error(answer, 0)
        error_bytes = max(0, struct.unpack_from(">h", answer, 2)[0])
        return str(answer[8 + error_bytes :], "utf-8")

    def ask(self, request: tuple[int, int], body: bytes) -> memoryview:
        header = struct.pack(">hhi", *request, 0) + string("bare")
        self.socket.sendall(b"".join([struct.pack(">i", len(header) + len(body)), header, body]))
        length = struct.unpack(">i", self.receive(4))[0]
        # The first four bytes repeat the number of the request.
        return self.receive(length)[4:]

    def receive(self, length: int) -> memoryview:
        filled = 0
        while filled < length:
            if not (count := self.socket.recv_into(self.buffer[filled:length])):
                raise BenchError("The broker has closed the connection, or its answer is too large.")
            filled += count
        return self.buffer[:length]

    def batches(self, topic: str, partition: int) -> Iterator[memoryview]:
        """Those with records, from the start of a partition to its end. Their checksums are verified."""
        place = one_partition(topic, partition)
        offset = 0
        while True:
            limits = struct.pack(">iiiib", -1, 0, 0, FETCH_BYTES, 0)
            answer = self.ask(FETCH, limits + place + struct.pack(">qi", offset, FETCH_BYTES))[4 + len(place) :]
            check_error(answer, 0)
            if offset >= struct.unpack_from(">q", answer, 2)[0]:
                return
            # Before the batches are the error, two offsets, an empty list of aborted transactions, and their length.
            rest = answer[26:]
            while len(rest) >= HEADER.size and (length := 12 + HEADER.unpack_from(rest)[0]) <= len(rest):
                batch = rest[:length]
                rest = rest[length:]
                if crc32c.crc32c(batch[ATTRIBUTES:]) != struct.unpack_from(">I", batch, CHECKSUM)[0]:
                    raise BenchError("A batch has a wrong checksum.")
                first_offset = struct.unpack_from(">q", batch)[0]
                offset = first_offset + struct.unpack_from(">i", batch, LAST_OFFSET_DELTA)[0] + 1
                if not HEADER.unpack_from(batch)[1] & CONTROL:
                    yield batch

    def produce(self, topic: str, partition: int, batch: bytes) -> None:
        place = one_partition(topic, partition)
        # It has no transactional id, and waits for all replicas.
        options = struct.pack(">hhi", -1, -1, TIMEOUT_S * 1000)
        check_error(self.ask(PRODUCE, b"".join([options, place, struct.pack(">i", len(batch)), batch])), len(place))


def decompressed(batch: memoryview) -> Iterator[bytes]:
    """The records of a batch, in blocks."""
    rest = batch[HEADER.size :]
    if HEADER.unpack_from(batch)[1] & CODEC != LZ4:
        # Producers leave a batch of a few records as it is.
        yield bytes(rest)
        return
    if rest[: len(LZ4_FRAME)] != LZ4_FRAME:
        raise BenchError("A batch has an unexpected frame of lz4.")
    rest = rest[len(LZ4_FRAME) :]
    while length := struct.unpack_from("<I", rest)[0]:
        block = rest[4 : 4 + (length & ~LZ4_IS_STORED)]
        rest = rest[4 + len(block) :]
        yield bytes(block) if length & LZ4_IS_STORED else lz4.block.decompress(block, LZ4_BLOCK_BYTES)


def compressed_again(batch: memoryview) -> bytes:
    """A batch with the same records, from a producer without an id."""
    no_producer = struct.pack(">qhi", -1, -1, -1)
    parts = [struct.pack(">h", LZ4), bytes(batch[LAST_OFFSET_DELTA:PRODUCER]), no_producer]
    parts += [bytes(batch[RECORD_COUNT : HEADER.size]), LZ4_FRAME]
    for block in decompressed(batch):
        packed = lz4.block.compress(block, store_size=False)
        if len(packed) < len(block):
            parts += [struct.pack("<I", len(packed)), packed]
        else:
            parts += [struct.pack("<I", len(block) | LZ4_IS_STORED), block]
    checked = b"".join([*parts, bytes(4)])
    # The length counts from the leader's epoch on, which the version and the checksum follow.
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c.crc32c(checked)) + checked


def copy(security: Security, topic: str, partition_count: int, output: str | None) -> int:
    """Reads a topic, and writes it to `output` if there is one. Returns the number of records."""
    reader = Connection(security)
    writer = Connection(security) if output else None
    record_count = 0
    for partition in range(partition_count):
        for batch in reader.batches(topic, partition):
            record_count += HEADER.unpack_from(batch)[3]
            if writer and output:
                writer.produce(output, partition, compressed_again(batch))
            else:
                for _ in decompressed(batch):
                    pass
    for connection in filter(None, (reader, writer)):
        connection.close()
    return record_count
