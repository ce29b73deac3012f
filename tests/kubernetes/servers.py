"""The servers of scripts/services on free ports, and the clients of the control plane among them."""

import json
import os
import random
import socket
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/weir"
PATIENCE_SECONDS = 400
Json = dict[str, Any]
T = TypeVar("T")


class Failed(Exception):
    """A command has failed. The text has its output."""


def run(*command: str | Path, stdin: str = "", env: dict[str, str] | None = None) -> str:
    environment = {**os.environ, **(env or {})}
    done = subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"{Path(command[0]).name}: {done.stdout}{done.stderr}")
    return done.stdout


def until(what: str, look: Callable[[], T]) -> T:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (found := look()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain until {what}")
        time.sleep(1)
    return found


@cache
def installed(name: str) -> Path:
    return Path(run(ROOT / "scripts/services", "install", name).strip())


def fetch(request: urllib.request.Request | str, tls: ssl.SSLContext | None = None) -> str:
    direct = urllib.request.ProxyHandler({})
    opener = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=tls))
    with opener.open(request, timeout=30) as answer:
        return str(answer.read().decode())


def free_ports() -> int:
    """The first of three in a row, below those that the kernel gives to clients."""
    while True:
        first = random.randrange(20000, 30000)
        with suppress(OSError):
            for port in range(first, first + 3):
                socket.create_server(("127.0.0.1", port)).close()
            return first


@contextmanager
def service(name: str, directory: Path) -> Iterator[int]:
    port = free_ports()
    ports = {f"{name.upper()}_PORT": port, "ETCD_PORT": port + 1, "ETCD_PEER_PORT": port + 2}
    env = {key: str(value) for key, value in ports.items()}
    env |= {"WEIR_SERVICES": str(directory), "KAFKA_JAVA_OPTIONS": "-XX:TieredStopAtLevel=1"}
    try:
        run(ROOT / "scripts/services", "up", name, env=env)
        yield port
    finally:
        run(ROOT / "scripts/services", "down", name, env=env)


class Namespace:
    """A new namespace at the restricted Pod Security level. No client of it reads the user's kubeconfig."""

    def __init__(self, directory: Path, port: int, name: str) -> None:
        self.directory, self.name = directory, name
        self.server = f"https://127.0.0.1:{port}"
        self.authority = (directory / "kubernetes/certs/apiserver.crt").read_text()
        self.tls = ssl.create_default_context(cadata=self.authority)
        self.token = (directory / "kubernetes/tokens.csv").read_text().split(",")[0]
        self.options = [f"--kubeconfig={directory}/kubernetes/config", f"--namespace={name}"]
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})

    def call(self, method: str, path: str, body: Json | None = None, group: str = "api/v1") -> Json:
        if not path.startswith("/"):
            path = f"/{group}/namespaces/{self.name}/{path}"
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.server + path, data, headers, method=method)
        return dict(json.loads(fetch(request, self.tls)))

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        cache = {"KUBECACHEDIR": str(self.directory / "cache")}
        return run(installed("kubectl"), *self.options, *arguments, stdin=stdin, env=cache)

    def helm(self, *arguments: str | Path, values: Json) -> str:
        cache = {"KUBECACHEDIR": str(self.directory / "cache")}
        command = (installed("helm"), *self.options, *arguments, "--values=-")
        return run(*command, stdin=json.dumps(values), env=cache)

    def apply_job(self, name: str, **spec: Any) -> None:
        kind = {"apiVersion": "weir.stream/v1alpha1", "kind": "WeirJob"}
        self.kubectl("apply", "-f-", stdin=json.dumps({**kind, "metadata": {"name": name}, "spec": spec}))

    def job(self, name: str) -> Json:
        return self.call("GET", f"weirjobs/{name}", group="apis/weir.stream/v1alpha1")

    def replicas(self) -> int:
        return int(self.call("GET", "deployments/weir-worker", group="apis/apps/v1")["spec"]["replicas"])
