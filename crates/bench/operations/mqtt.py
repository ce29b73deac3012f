"""Measures the messages per second that `mqtt_source` takes from Mosquitto at QoS 1, against `mosquitto_sub`.

Each run drains a persistent session in which all messages wait, so that no publisher shares the cores.
"""

import argparse
import json
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

HOST = "127.0.0.1"
CLIENT_ID = "measured"
TOPICS = "trucks/+"
FLOOR, GOAL = 0.7, 1.0
PATIENCE_S = 600
PUBLISHED_AT_ONCE = 1000
ACKNOWLEDGEMENT_BYTES = 4

JOB = """
name: mqtt
config: {{execution.checkpointing.interval: {interval}, execution.checkpointing.dir: '{checkpoints}'}}
operators:
  - {{uid: reports, kind: mqtt_source, url: 'mqtt://{host}:{port}', topic: '{topics}', client_id: {client_id},
     schema: [n BIGINT, lat DOUBLE, lon DOUBLE, speed DOUBLE], metadata: {{truck: topic}}}}
  - {{uid: totals, kind: group_aggregate, input: reports, aggregates: ['count(*) AS c', 'sum(n) AS s']}}
  - {{uid: whole, kind: filter, input: totals, predicate: c >= {count}}}
  - {{uid: out, kind: print, input: whole}}
"""


@contextmanager
def running(command: list[str], output: Path) -> Iterator["subprocess.Popen[bytes]"]:
    with output.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=subprocess.STDOUT) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for(text: str, file: Path, process: "subprocess.Popen[bytes]", times: int = 1) -> float:
    """The time at which the file had the text so often."""
    deadline = time.monotonic() + PATIENCE_S
    while file.read_text().count(text) < times:
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"'{text}' has not come:\n{file.read_text()}")
        time.sleep(0.002)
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


def rate(options: argparse.Namespace, directory: Path, is_weir: bool) -> float:
    """Fills a new broker, and lets one side drain it."""
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    configuration, log, output = (directory / name for name in ("mosquitto.conf", "broker.log", "output"))
    configuration.write_text(f"listener {port} {HOST}\nallow_anonymous true\nmax_queued_messages 0\n")
    subscriber = f"mosquitto_sub -h {HOST} -p {port} -V 5 -q 1 -c -x 3600 -i {CLIENT_ID} -t {TOPICS}".split()
    subscriber += ["-D", "connect", "receive-maximum", "65535"]
    with running([options.mosquitto, "-c", str(configuration)], log) as broker:
        wait_for(" running", log, broker)
        subprocess.run([*subscriber, "-E"], check=True)
        publish(port, options.count)
        command = [*subscriber, "-C", str(options.count)]
        if is_weir:
            job = directory / "job.yaml"
            names = {"host": HOST, "port": port, "topics": TOPICS, "client_id": CLIENT_ID}
            job.write_text(JOB.format(checkpoints=directory / "checkpoints", **names, **vars(options)))
            command = [str(options.weir), "local", "run", str(job), "--memory", "1GiB"]
        with running(command, output) as process:
            began = wait_for(f" as {CLIENT_ID} (", log, broker, times=2)
            if is_weir:
                ended = wait_for(str(sum(range(options.count))), output, process)
            else:
                process.wait()
                ended = time.monotonic()
                if output.read_bytes().count(b"\n") != options.count:
                    sys.exit("mosquitto_sub has not printed every message.")
    return float(options.count / (ended - began))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", type=Path, required=True, help="the binary to measure")
    parser.add_argument("--mosquitto", required=True, help="the broker's program")
    parser.add_argument("--out", type=Path, required=True, help="directory for mqtt.json")
    parser.add_argument("--count", type=int, default=1_000_000, help="messages in a run")
    parser.add_argument("--runs", type=int, default=3, help="pairs of runs")
    parser.add_argument("--interval", default="100 ms", help="between Weir's checkpoints")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    pairs = []
    for _ in range(options.runs):
        pair = {}
        for side in ("mosquitto_sub", "weir"):
            with tempfile.TemporaryDirectory(dir=options.out) as directory:
                pair[side] = rate(options, Path(directory).resolve(), side == "weir")
            print(f"{side}: {pair[side]:,.0f} messages per second", flush=True)
        pairs.append(pair)
    ratio = statistics.median(pair["weir"] / pair["mosquitto_sub"] for pair in pairs)
    print(f"ratio: {ratio:.2f}; floor {FLOOR}, goal {GOAL}")
    (options.out / "mqtt.json").write_text(json.dumps({"ratio": ratio, "pairs": pairs}) + "\n")
    if ratio < FLOOR:
        sys.exit("The ratio is below its floor.")


if __name__ == "__main__":
    main()
