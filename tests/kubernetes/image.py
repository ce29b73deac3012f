"""Builds deploy/Dockerfile with buildah, around a finished binary. Layers are kept beside the tools."""

import fcntl
import json
import os
import shutil
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from servers import ROOT, Json, installed, run

BASE = "localhost/debian:bookworm"


@dataclass
class Image:
    root: Path
    config: Json


def buildah(*arguments: str | Path) -> str:
    store = installed("debian").parent / "images"
    options = (f"--root={store}/root", f"--runroot={store}/run")
    driver = os.environ.get("STORAGE_DRIVER", "overlay")
    env = {"BUILDAH_ISOLATION": "chroot"}
    return run("buildah", *options, f"--storage-driver={driver}", *arguments, env=env).strip()


def build(target: str) -> str:
    if BASE not in buildah("images", "--format={{.Name}}:{{.Tag}}"):
        empty = buildah("from", "scratch")
        buildah("add", empty, installed("debian"), "/")
        buildah("commit", "--rm", empty, BASE)
    tag = f"localhost/weir:{target or 'default'}"
    with tempfile.TemporaryDirectory() as name:
        context = Path(name)
        shutil.copytree(ROOT / "deploy", context / "deploy")
        run("strip", "-o", context / "weir", os.environ["WEIR"])
        # pip in the build trusts the authorities of this machine.
        (context / "pip.conf").write_text("[global]\ncert = /run/authorities.crt\n")
        buildah(
            *("bud", "--layers", "--pull-never", "--network=host", f"--tag={tag}", f"--target={target}"),
            *("--build-arg=BINARY=prebuilt", f"--build-arg=BASE_IMAGE={BASE}"),
            f"--volume={context}/pip.conf:/etc/pip.conf:ro",
            f"--volume={ssl.get_default_verify_paths().cafile}:/run/authorities.crt:ro",
            *(f"--file={context}/deploy/Dockerfile", context),
        )
    return tag


@contextmanager
def mounted(target: str) -> Iterator[Image]:
    """The image of a target of the Dockerfile; the empty one is its default."""
    with installed("debian").with_name("images.lock").open("w") as lock:
        # A build leaves containers behind in the store. They can be removed only while no other run has any.
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            container = buildah("from", "--pull-never", build(target))
            config = json.loads(buildah("inspect", container))["OCIv1"]["config"]
            yield Image(Path(buildah("mount", container)), config)
        finally:
            buildah("rm", "--all")
            buildah("rmi", "--prune")
