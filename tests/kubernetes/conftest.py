"""Each module that needs a control plane gets its own. Logs stay in pytest's temporary directory."""

import signal

import pytest
from servers import service

# So that the servers are stopped.
signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.fixture(scope="module")
def control_plane(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    print(f"The logs are in {directory}")
    with service("kubernetes", directory) as port:
        yield directory, port
