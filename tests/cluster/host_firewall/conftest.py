"""The fixture of the host firewall's tests."""

import pytest

from cilia.cli.localcluster.procfs import is_running
from tests.cluster.host_firewall.scene import Scene, run_in


@pytest.fixture
def scene(cluster):
    made = Scene(cluster)
    for node in made.nodes:
        run_in(node, "sysctl", "-q", "net.ipv4.conf.all.rp_filter=1")
    yield made
    for machine in (*made.nodes, made.world):
        machine.close()
    for name in ("service/policy-1", "agent/node2"):  # pytest shows it for a failed test
        print(f"{name}:", *cluster.layout.log(name).read_text().splitlines()[-8:], sep="\n")
    for name, process in cluster.state.processes.items():
        if name in cluster.reconfigured or not is_running(process):
            cluster.restart(name)
    made.services.delete_all()
