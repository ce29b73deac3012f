"""The messages per second that `mqtt_source` takes from Mosquitto at QoS 1, against `mosquitto_sub`.

Each run drains a persistent session in which all messages wait, so that no publisher shares the cores.
"""

import socket
import struct
import subprocess
import time
from pathlib import Path

from bench.harness.process import HOST, BenchError, Process, free_port, running, script, until
from bench.harness.report import Targets
from bench.harness.session import Session

MESSAGES = 1_000_000
CLIENT_ID = "measured"
TOPICS = "trucks/+"
PUBLISHED_AT_ONCE = 1000
ACKNOWLEDGEMENT_BYTES = 4

JOB = """
name: mqtt
config: {{execution.checkpointing.interval: 100 ms}}
operators:
  - {{uid: reports, kind: mqtt_source, url: 'mqtt://{host}:{port}', topic: '{topics}', client_id: {client_id},
     schema: [n BIGINT, lat DOUBLE, lon DOUBLE, speed DOUBLE], metadata: {{truck: topic}}}}
  - {{uid: totals, kind: group_aggregate, input: reports, aggregates: ['count(*) AS c', 'sum(n) AS s']}}
  - {{uid: whole, kind: filter, input: totals, predicate: c >= {count}}}
  - {{uid: out, kind: print, input: whole}}
"""


def wait_for(text: str, file: Path, process: Process, times: int = 1) -> float:
    """The time at which the file had the text so often."""

    def is_there() -> bool:
        if process.poll() is not None:
            raise BenchError(f"'{text}' has not come:\n{file.read_text()}")
        return file.read_text().count(text) >= times

    until(f"{file} has '{text}'", is_there, interval_s=0.002)
    return time.monotonic()


def packet(kind: int, body: bytes) -> bytes:
    assert len(body) < 128, "its length takes one byte"
    return bytes([kind, len(body)]) + body


def report(number: int) -> bytes:
    topic = f"trucks/{number % 10_000}".encode()
    payload = f'{{"n":{number},"lat":52.{number % 99_991},"lon":13.{number % 99_989},"speed":{number % 90}.5}}'
    packet_id = struct.pack(">H", number % 65_535 + 1)
    return packet(0x32, struct.pack(">H", len(topic)) + topic + packet_id + payload.encode())


def publish(port: int, count: int) -> None:
    """Speaks MQTT 3.1.1 itself, since a library would need minutes."""
    with socket.create_connection((HOST, port)) as connection, connection.makefile("rb") as answers:
        connection.sendall(packet(0x10, b"\0\4MQTT\4\2\0\0\0\1p"))
        answers.read(ACKNOWLEDGEMENT_BYTES)
        for first in range(0, count, PUBLISHED_AT_ONCE):
            numbers = range(first, min(count, first + PUBLISHED_AT_ONCE))
            connection.sendall(b"".join(map(report, numbers)))
            answers.read(ACKNOWLEDGEMENT_BYTES * len(numbers))


def rate(session: Session, is_weir: bool) -> float:
    """Fills a new broker, and lets one side drain it."""
    count = session.scaled(MESSAGES)
    port = free_port()
    configuration, log, output, job = (
        session.directory / name for name in ("mosquitto.conf", "broker.log", "output", "job.yaml")
    )
    configuration.write_text(f"listener {port} {HOST}\nallow_anonymous true\nmax_queued_messages 0\n")
    job.write_text(JOB.format(host=HOST, port=port, topics=TOPICS, client_id=CLIENT_ID, count=count))
    subscriber = f"mosquitto_sub -h {HOST} -p {port} -V 5 -q 1 -c -x 3600 -i {CLIENT_ID} -t {TOPICS}".split()
    subscriber += ["-D", "connect", "receive-maximum", "65535"]
    with running([script("services", "install", "mqtt"), "-c", configuration], log) as broker:
        wait_for(" running", log, broker)
        subprocess.run([*subscriber, "-E"], check=True)
        publish(port, count)
        if is_weir:
            weir = session.weir(1024)
            client = weir.start(["local", "run", str(job), *weir.memory_option], output)
        else:
            client = running([*subscriber, "-C", str(count)], output)
        with client as process:
            began = wait_for(f" as {CLIENT_ID} (", log, broker, times=2)
            if is_weir:
                return count / (wait_for(str(sum(range(count))), output, process) - began)
            process.wait()
            ended = time.monotonic()
    if output.read_bytes().count(b"\n") != count:
        raise BenchError("mosquitto_sub has not printed every message.")
    return count / (ended - began)


def backlog(session: Session) -> None:
    pairs = session.pairs(lambda: rate(session, is_weir=True), lambda: rate(session, is_weir=False))
    session.compare("Messages per second", pairs, "mosquitto_sub", Targets(0.7, 1))


CASES = {"backlog": backlog}
