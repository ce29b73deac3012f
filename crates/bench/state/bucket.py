"""An S3 server behind a proxy that delays each request, and counts requests and bytes. Both are on loopback."""

import os
import re
import socket
import socketserver
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Lock, Thread
from typing import Any
from unittest.mock import patch

from engines import ROOT, free_port

HOST = "127.0.0.1"
KEY, SECRET = "weir-bench-key", "weir-bench-secret"
LATENCY_S = 0.05
PIECE_BYTES = 1 << 20
START_S = 60


@contextmanager
def running(command: list[str], **options: Any) -> Iterator["subprocess.Popen[bytes]"]:
    process = subprocess.Popen(command, **options)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


class Bucket(socketserver.ThreadingTCPServer):
    """The proxy. It changes no byte, so signatures stay valid."""

    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, server_port: int) -> None:
        super().__init__((HOST, 0), Relay)
        self.server_port = server_port
        self.lock = Lock()
        self.counts = Counter[str]()

    def settings(self) -> dict[str, str]:
        return {
            "execution.checkpointing.dir": "s3://weir/checkpoints",
            "s3.endpoint": f"http://{HOST}:{self.server_address[1]}",
            "s3.path-style-access": "true",
        }

    def count(self, name: str, amount: int = 1) -> None:
        with self.lock:
            self.counts[name] += amount

    def traffic(self) -> Counter[str]:
        """The requests so far by their method, the bytes of their bodies as `up`, and those of answers as `down`."""
        with self.lock:
            if self.counts["chunked"]:
                sys.exit("A request to S3 has a chunked body, which the proxy cannot count.")
            return self.counts.copy()


class Relay(socketserver.StreamRequestHandler):
    server: Bucket
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection((HOST, self.server.server_port)) as store:
            store.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            answers = Thread(target=self.pass_answers, args=[store], daemon=True)
            answers.start()
            with suppress(OSError):
                while self.pass_request(store):
                    pass
            store.shutdown(socket.SHUT_RDWR)
            answers.join()

    def pass_request(self, store: socket.socket) -> bool:
        """False if the connection has ended."""
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            if not (line := self.rfile.readline()):
                return False
            head += line
        self.server.count(head.split()[0].decode())
        if b"\r\ntransfer-encoding:" in head.lower():
            self.server.count("chunked")
            return False
        time.sleep(LATENCY_S)
        store.sendall(head)
        length = re.search(rb"\r\ncontent-length: *(\d+)", head, re.IGNORECASE)
        left = int(length[1]) if length else 0
        while left and (piece := self.rfile.read(min(left, PIECE_BYTES))):
            self.server.count("up", len(piece))
            store.sendall(piece)
            left -= len(piece)
        return not left

    def pass_answers(self, store: socket.socket) -> None:
        with suppress(OSError):
            while piece := store.recv(PIECE_BYTES):
                self.server.count("down", len(piece))
                self.connection.sendall(piece)
        with suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextmanager
def slow_bucket(directory: Path) -> Iterator[Bucket]:
    """An empty one. Processes that start meanwhile get its keys, and none of the user's settings of AWS or Weir."""
    program = subprocess.check_output([ROOT / "scripts/services", "install", "s3"], text=True).strip()
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("AWS_", "WEIR_")) and not name.lower().endswith("_proxy")
    }
    environment |= {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": "us-east-1"}
    environment |= {"AWS_EC2_METADATA_DISABLED": "true", "ROOT_ACCESS_KEY": KEY, "ROOT_SECRET_KEY": SECRET}
    port, log = free_port(), directory / "s3.log"
    with ExitStack() as stack:
        stack.enter_context(patch.dict(os.environ, environment, clear=True))
        objects = stack.enter_context(TemporaryDirectory(dir=directory))
        Path(objects, "weir").mkdir()
        output = stack.enter_context(log.open("wb"))
        command = [program, "--port", f"{HOST}:{port}", "--quiet", "--keep-alive", "posix", objects]
        server = stack.enter_context(running(command, stdout=output, stderr=output))
        deadline = time.monotonic() + START_S
        while not is_listening(port):
            if server.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"The S3 server has not started: see {log}")
            time.sleep(0.05)
        bucket = stack.enter_context(Bucket(port))
        Thread(target=bucket.serve_forever, daemon=True).start()
        stack.callback(bucket.shutdown)
        yield bucket
