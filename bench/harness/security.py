"""A listener with TLS and SCRAM: its certificate, and the settings of the broker and of both engines."""

import secrets
import subprocess
from pathlib import Path

from bench.harness.process import BenchError
from bench.harness.sql import Properties

USER = "weir"
MECHANISM = "SCRAM-SHA-512"
MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"


class Security:
    def __init__(self, directory: Path, port: int) -> None:
        self.directory = directory
        self.port = port
        self.address = f"127.0.0.1:{port}"
        self.password = secrets.token_hex(16)
        directory.mkdir(mode=0o700)
        (directory / "password").write_text(self.password)
        self.certify("authority", "-addext", "keyUsage=keyCertSign")
        extensions = ("-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")
        self.certify("broker", "-CA", "authority.pem", "-CAkey", "authority.key", *extensions)
        identity = "".join((directory / name).read_text() for name in ("broker.key", "broker.pem"))
        (directory / "identity.pem").write_text(identity)

    def certify(self, name: str, *options: str) -> None:
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem"
        made = subprocess.run(
            [*command.split(), *options], cwd=self.directory, capture_output=True, text=True, check=False
        )
        if made.returncode:
            raise BenchError(f"Cannot make a certificate. That needs OpenSSL 3; --plain does not.\n{made.stderr}")

    def broker_properties(self, plain_port: int) -> str:
        """Adds the listener to those of scripts/services."""
        return (
            f"listeners=CLIENT://127.0.0.1:{plain_port},CONTROLLER://127.0.0.1:{plain_port + 1},"
            f"SECURE://127.0.0.1:{self.port}\n"
            f"advertised.listeners=CLIENT://127.0.0.1:{plain_port},SECURE://{self.address}\n"
            "listener.security.protocol.map=CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL\n"
            f"ssl.keystore.type=PEM\nssl.keystore.location={self.directory / 'identity.pem'}\n"
            f"sasl.enabled.mechanisms={MECHANISM}\n"
            f"listener.name.secure.{MECHANISM.lower()}.sasl.jaas.config={MODULE} required;"
        )

    def client_properties(self, is_flink: bool) -> Properties:
        authority = str(self.directory / "authority.pem")
        common = {
            "bootstrap.servers": self.address,
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": MECHANISM,
            "ssl.endpoint.identification.algorithm": "https",
        }
        if not is_flink:
            password = f"${{file:{self.directory / 'password'}}}"
            return common | {"ssl.ca.location": authority, "sasl.username": USER, "sasl.password": password}
        login = f'org.apache.flink.kafka.shaded.{MODULE} required username="{USER}" password="{self.password}";'
        return common | {"ssl.truststore.type": "PEM", "ssl.truststore.location": authority, "sasl.jaas.config": login}
