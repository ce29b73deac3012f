"""Stands in for kubelets and DNS: runs each scheduled pod as a process in the image's read-only file system.

A pod gets an address in 127.0.0.0/8, also in place of 0.0.0.0, and resolves names only by its /etc/hosts.
"""

import base64
import ipaddress
import json
import random
import re
import shlex
import ssl
import subprocess
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from image import Image
from servers import Json, Namespace, fetch

# A kubelet does not verify the certificates of what it probes.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname, PROBE_TLS.verify_mode = False, ssl.CERT_NONE


def writable(directory: Path) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    directory.chmod(0o777)
    return directory


class Pod:
    """One pod with one container."""

    def __init__(self, kubelet: "Kubelet", pod: Json) -> None:
        self.api, self.image, self.ip = kubelet.api, kubelet.image, str(next(kubelet.addresses))
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        self.name: str = self.metadata["name"]
        (self.container,) = self.spec["containers"]
        self.directory = self.api.directory / "pods" / f"{self.name}-{self.ip}"
        self.layer = self.directory / "layer"
        (self.layer / "etc").mkdir(parents=True)
        (self.layer / "etc/nsswitch.conf").write_text("hosts: files\n")
        self.mounts = {path: Path(path) for path in ("/proc", "/dev/null", "/dev/urandom")}
        self.mounts["/etc/hosts"] = kubelet.hosts
        volumes = {volume["name"]: volume for volume in self.spec.get("volumes", [])}
        for mount in self.container.get("volumeMounts", []):
            self.mounts[mount["mountPath"]] = self.volume(volumes[mount["name"]])
        for path, source in self.mounts.items():
            point = self.layer / path[1:]
            point.parent.mkdir(parents=True, exist_ok=True)
            (point.mkdir if source.is_dir() else point.touch)(exist_ok=True)
        self.env = self.environment()
        self.is_ready: bool | None = None
        self.kill_at: float | None = None
        self.starts = 0
        self.start()

    def secret(self, name: str) -> dict[str, str]:
        data = self.api.call("GET", f"secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def volume(self, volume: Json) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            return writable(self.api.directory / "claims" / claim["claimName"])
        files = self.secret(volume["secret"]["secretName"]) if "secret" in volume else {}
        for source in volume.get("projected", {}).get("sources", []):
            if "secret" in source:
                files |= self.secret(source["secret"]["name"])
            if "serviceAccountToken" in source:
                files["kubeconfig"] = self.kubeconfig()
        directory = writable(self.directory / "volumes" / volume["name"])
        for name, text in files.items():
            (directory / name).write_text(text)
        return directory

    def kubeconfig(self) -> str:
        """For this control plane, with only the rights of the pod's service account."""
        path = f"serviceaccounts/{self.spec['serviceAccountName']}/token"
        token = self.api.call("POST", path, {"spec": {"expirationSeconds": 86400}})["status"]["token"]
        authority = base64.b64encode(self.api.authority.encode()).decode()
        parts = {
            "cluster": {"server": self.api.server, "certificate-authority-data": authority},
            "user": {"token": token},
            "context": {"cluster": "pod", "user": "pod", "namespace": self.api.name},
        }
        lists = {f"{kind}s": [{"name": "pod", kind: part}] for kind, part in parts.items()}
        return json.dumps({"current-context": "pod", **lists})

    def environment(self) -> dict[str, str]:
        env = dict(entry.split("=", 1) for entry in self.image.config["Env"])
        for source in self.container.get("envFrom", []):
            env |= self.secret(source["secretRef"]["name"])
        fields = {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        fields["status.podIP"] = self.ip
        for entry in self.container["env"]:
            source = entry.get("valueFrom")
            env[entry["name"]] = fields[source["fieldRef"]["fieldPath"]] if source else entry.get("value", "")
        return env

    def command(self, *words: str) -> list[str]:
        """What runs these words in the pod, as `kubectl exec` would."""
        root = str(writable(self.directory / "root"))
        steps = [["mount", "-t", "overlay", "image", "-o", f"lowerdir={self.layer}:{self.image.root}", root]]
        steps += [["mount", "--rbind", str(source), root + path] for path, source in self.mounts.items()]
        user = "--userspec={runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        env = ["/usr/bin/env", "-iC", self.image.config["WorkingDir"], *map("=".join, self.env.items())]
        steps.append(["exec", "chroot", user, root, *env, *words])
        return ["unshare", "--mount", "sh", "-ec", "\n".join(map(shlex.join, steps))]

    def start(self) -> None:
        words = [word.replace("0.0.0.0", self.ip) for word in self.container["args"]]
        words = [re.sub(r"\$\((\w+)\)", lambda name: self.env[name[1]], word) for word in words]
        with (self.directory / "log").open("a") as log:
            command = self.command(*self.image.config["Entrypoint"], *words)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.starts += 1

    def probe(self) -> bool:
        if self.process.poll() is not None:
            self.start()
            return False
        if probe := self.container.get("readinessProbe", {}).get("httpGet"):
            (port,) = (of["containerPort"] for of in self.container["ports"] if of["name"] == probe["port"])
            try:
                fetch(f"{probe['scheme'].lower()}://{self.ip}:{port}{probe['path']}", PROBE_TLS)
            except OSError:
                return False
        return True

    def report(self) -> None:
        if (is_ready := self.probe()) != self.is_ready:
            now = datetime.now(UTC).isoformat(timespec="seconds")
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            status = {"phase": "Running", "podIP": self.ip, "conditions": [ready]}
            container = {"name": self.container["name"], "ready": is_ready, "restartCount": self.starts - 1}
            status["containerStatuses"] = [container | {"state": {"running": {}}}]
            self.api.call("PATCH", f"pods/{self.name}/status", {"status": status})
            self.is_ready = is_ready

    def has_ended(self) -> bool:
        """Sends SIGTERM, and after the grace period SIGKILL."""
        if self.kill_at is None:
            self.kill_at = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            self.process.terminate()
        elif time.monotonic() > self.kill_at:
            self.process.kill()
        return self.process.poll() is not None


class Kubelet:
    """Three nodes, which run the pods of one namespace."""

    def __init__(self, api: Namespace, image: Image) -> None:
        self.api, self.image = api, image
        self.addresses = iter(ipaddress.IPv4Network(f"127.{random.randrange(32, 255)}.0.0/16").hosts())
        self.hosts = api.directory / "hosts"
        self.hosts.touch()
        self.pods: dict[str, Pod] = {}
        room = {"cpu": "1000", "memory": "4Ti", "pods": "500"}
        for name in ("node-1", "node-2", "node-3"):
            metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
            api.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": {"capacity": room}})
            api.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"taints": None}})
        self.closing = threading.Event()
        self.thread = threading.Thread(target=self.serve)
        self.thread.start()

    def running(self, prefix: str) -> list[Pod]:
        pods = [pod for pod in list(self.pods.values()) if pod.process.poll() is None]
        return [pod for pod in pods if pod.name.startswith(prefix)]

    def serve(self) -> None:
        while not self.closing.wait(2):
            with suppress(OSError):
                self.provision()
                listed = {pod["metadata"]["uid"]: pod for pod in self.api.call("GET", "pods")["items"]}
                for uid in self.pods.keys() - listed.keys():
                    self.pods[uid].process.kill()
                for uid, pod in listed.items():
                    try:
                        self.follow(uid, pod)
                    except OSError as error:
                        print(f"pod {pod['metadata']['name']}: {error}")
                self.publish_names()

    def provision(self) -> None:
        for claim in self.api.call("GET", "persistentvolumeclaims")["items"]:
            if claim["status"]["phase"] == "Pending":
                wish, metadata = claim["spec"], claim["metadata"]
                spec = {"capacity": wish["resources"]["requests"], "accessModes": wish["accessModes"]}
                spec["claimRef"] = {key: metadata[key] for key in ("name", "namespace", "uid")}
                spec["hostPath"] = {"path": str(self.api.directory / "claims" / metadata["name"])}
                # It may exist, and wait to be bound.
                with suppress(OSError):
                    volume = {"metadata": {"name": metadata["uid"]}, "spec": spec}
                    self.api.call("POST", "/api/v1/persistentvolumes", volume)

    def follow(self, uid: str, pod: Json) -> None:
        if own := self.pods.get(uid):
            own.metadata = pod["metadata"]
        if "deletionTimestamp" in pod["metadata"]:
            if not own or own.has_ended():
                options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
                self.api.call("DELETE", f"pods/{pod['metadata']['name']}", options)
        elif own:
            own.report()
        elif "nodeName" in pod["spec"]:
            self.pods[uid] = Pod(self, pod)

    def publish_names(self) -> None:
        """A name keeps its old address until the next pod has been probed, as in a cache of DNS."""
        names = {"localhost": "127.0.0.1"}
        for pod in self.pods.values():
            if "subdomain" in pod.spec and pod.is_ready is not None:
                names[f"{pod.name}.{pod.spec['subdomain']}.{self.api.name}.svc"] = pod.ip
        text = "".join(f"{ip} {name}\n" for name, ip in names.items())
        if text != self.hosts.read_text():
            self.hosts.write_text(text)

    def close(self) -> None:
        self.closing.set()
        self.thread.join()
        for pod in self.pods.values():
            pod.process.kill()
            pod.process.wait()
