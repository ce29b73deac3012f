"""The Dockerfile. The pods of test_cluster.py run its target `full`."""

import re

import image
import pytest
from servers import ROOT, Failed, run


def test_default_image_runs_weir_without_root_and_python():
    with image.mounted("") as slim:
        assert slim.config["User"] == "10001:10001"
        assert run("chroot", slim.root, *slim.config["Entrypoint"], "--version").startswith("weir ")
        assert not (slim.root / "opt/python").exists()


def test_failed_web_bundle_fails_the_build_of_the_image(tmp_path):
    script = tmp_path / "build"
    run("rustc", "--edition=2024", "-o", script, ROOT / "crates/gateway/build.rs")
    # There is no bundler in this directory.
    env = {"CARGO_MANIFEST_DIR": f"{tmp_path}/crates/gateway", "OUT_DIR": str(tmp_path)}
    assert "cargo::warning=Weir is built without its web UI" in run(script, env=env)
    env.update(re.findall(r"(\w+)=(\w+) cargo build", (ROOT / "deploy/Dockerfile").read_text()))
    with pytest.raises(Failed, match="the web UI cannot be bundled"):
        run(script, env=env)
