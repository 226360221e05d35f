"""Envoy under the units of ``deploy/systemd``."""

from dataclasses import replace

import pytest

from laboratory.wait import block_until
from tests.cluster import http
from tests.cluster.http.web import PUBLIC, assert_filtered, connect, policy
from tests.cluster.test_systemd import agent_problem, machine  # noqa: F401

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = replace(http.CLUSTER_CONFIG, external_host=False)  # the shared cluster already runs Envoy
ALTERS_CLUSTER = True


@pytest.mark.usefixtures("seen")
def test_on_demand_envoy_systemd_unit_keeps_connections_across_restart(cluster, policies, machine, client, server):  # noqa: F811
    state = cluster.layout.node_state("node1")
    machine.systemctl("stop", "cilia-agent", "cilia-proxy.path")
    machine.run("mount", "--bind", str(state), "/var/lib/cilia").check_returncode()
    machine.systemctl("start", "cilia-agent")
    block_until(lambda: not agent_problem(cluster))
    assert not machine.main_pid("cilia-proxy")
    policies.apply(policy("egress", PUBLIC))
    assert machine.main_pid("cilia-proxy")
    with connect(client, server.ipv4) as connection:
        for command in ("restart",), ("kill", "--kill-who=main", "--signal=KILL"):
            machine.systemctl(*command, "cilia-proxy")
            assert_filtered(client, server.ipv6)
            policies.apply(policy("egress", PUBLIC, {"path": f"/{command[0]}"}))
            assert connection.status(f"/{command[0]}") == 200
    machine.systemctl("stop", "cilia-agent")
    (state / "proxy/state.json").unlink()
    block_until(lambda: not machine.main_pid("cilia-proxy"))
    assert not list(state.glob("proxy/envoy*"))
