"""The fixture of the egress gateway's tests."""

from contextlib import closing

import pytest

from tests.cluster.egress.scene import Scene


@pytest.fixture
def scene(cluster):
    logs = {cluster.layout.log(name): name for name in cluster.state.processes if "agent" in name or "balancer" in name}
    starts = {log: log.stat().st_size for log in logs}
    with closing(Scene(cluster)) as made:
        yield made
        for log, start in starts.items():  # pytest shows it for a failed test
            print(f"{logs[log]}:", *log.read_bytes()[start:].decode().splitlines()[-12:], sep="\n")
