"""An S3 server behind a proxy that delays each request, and counts requests and bytes. Both are on loopback."""

import re
import socket
import socketserver
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Lock, Thread

from bench.harness.process import HOST, BenchError, free_port, running, script, serving, until
from bench.harness.weir import AWS_KEY, AWS_SECRET

LATENCY_S = 0.05
PIECE_BYTES = 1 << 20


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
                raise BenchError("A request to S3 has a chunked body, which the proxy cannot count.")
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
    """An empty one."""
    program = script("services", "install", "s3")
    port = free_port()
    log = directory / "s3.log"
    with ExitStack() as stack:
        objects = stack.enter_context(TemporaryDirectory(dir=directory))
        Path(objects, "weir").mkdir()
        command = [program, "--port", f"{HOST}:{port}", "--quiet", "--keep-alive", "posix", objects]
        keys = {"ROOT_ACCESS_KEY": AWS_KEY, "ROOT_SECRET_KEY": AWS_SECRET}
        server = stack.enter_context(running(command, log, env=keys))
        until("the S3 server starts", lambda: is_listening(port) or server.poll() is not None)
        if server.poll() is not None:
            raise BenchError(f"The S3 server has not started: see {log}")
        yield stack.enter_context(serving(Bucket(port)))
