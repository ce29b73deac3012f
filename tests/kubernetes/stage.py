"""The chart with running pods, TLS, S3 and a shared volume. As a program, it stays up for trials by hand."""

import json
import shlex
import signal
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import image
from kubelet import Kubelet
from servers import CHART, PATIENCE_SECONDS, Json, Namespace, installed, run, service

COORDINATORS = ",".join(f"weir-coordinator-{n}.weir-coordinators.data.svc:6123" for n in (1, 2, 3))


@dataclass
class Stage:
    api: Namespace
    kubelet: Kubelet
    values: Json
    notes: str = ""

    def install(self) -> None:
        waiting = ("--wait", f"--timeout={2 * PATIENCE_SECONDS}s")
        self.notes = self.api.helm("upgrade", "--install", "weir", CHART, *waiting, values=self.values)

    def weir(self, *words: str) -> str:
        return run(*self.kubelet.running("weir-worker")[0].command("weir", *words, "-m", COORDINATORS))


def certificates(directory: Path) -> dict[str, str]:
    """With the names that the manual asks for."""
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "90"]
    run(*new, "-subj", "/CN=authority", "-keyout", directory / "ca.key", "-out", directory / "ca.crt")
    run(
        *new,
        *("-subj", "/CN=weir", "-keyout", directory / "tls.key", "-out", directory / "tls.crt"),
        *("-CA", directory / "ca.crt", "-CAkey", directory / "ca.key"),
        *("-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth"),
        *("-addext", "subjectAltName=DNS:weir,DNS:weir.data.svc,DNS:*.weir-coordinators.data.svc"),
    )
    return {name: (directory / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}


def values(s3_port: int) -> Json:
    kubeconfig = "--kubeconfig=/var/run/secrets/kubernetes.io/serviceaccount/kubeconfig"
    return {
        "checkpointDir": "s3://weir/checkpoints",
        "s3": {"secretName": "s3", "endpoint": f"http://127.0.0.1:{s3_port}"},
        "tls": {"secretName": "tls"},
        "clusterDomain": "corp.example",
        "allowPython": True,
        "jobDefaults": {"execution.checkpointing.interval": "2 s"},
        "jobFiles": ["/shared"],
        "volumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}}],
        "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
        "controller": {"enabled": True, "extraArgs": [kubeconfig]},
        # All pods share the cores of one machine.
        "coordinators": {"extraArgs": ["--lease=30s", "--keep-sick-workers"]},
        "workers": {"replicas": 2, "slots": 2, "extraArgs": ["--memory=512MiB"]},
    }


@contextmanager
def staged(directory: Path, port: int) -> Iterator[Stage]:
    api = Namespace(directory, port, "data")
    keys = {"AWS_ACCESS_KEY_ID": "weir", "AWS_SECRET_ACCESS_KEY": "weir-secret"}
    secrets = {"tls": certificates(directory), "s3": {**keys, "AWS_EC2_METADATA_DISABLED": "true"}}
    for name, data in secrets.items():
        api.call("POST", "secrets", {"metadata": {"name": name}, "stringData": data})
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    api.call("POST", "persistentvolumeclaims", {"metadata": {"name": "shared"}, "spec": claim})
    with image.mounted("full") as full, service("s3", directory) as s3, closing(Kubelet(api, full)) as nodes:
        stage = Stage(api, nodes, values(s3))
        stage.install()
        yield stage


def stay(directory: Path) -> None:
    with service("kubernetes", directory) as port, staged(directory, port) as stage:
        (directory / "values.json").write_text(json.dumps(stage.values))
        for program in ("kubectl", "helm"):
            print(shlex.join([str(installed(program)), *stage.api.options]))
        files = f"--tls-cert {directory}/tls.crt --tls-key {directory}/tls.key --tls-ca {directory}/ca.crt"
        print(f"weir list {files} --tls-server-name weir -m {stage.kubelet.running('weir-coord')[0].ip}:6123")
        print(f"{directory} has values.json, pods/*/log, and /shared as claims/shared.", flush=True)
        signal.pause()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), tempfile.TemporaryDirectory(prefix="weir-kubernetes-") as scratch:
        stay(Path(scratch))
