"""Requests while the agent, the supervisor and Envoy restart, freeze and die."""

import os
import shutil
import signal

import pytest

from cilia.envoy.processes import read_birth
from cilia.model.http.files import STATE_FILE, proxy_directory
from laboratory.wait import block_until
from tests.cluster.helper_processes import envoy_in, supervisor_in
from tests.cluster.http.web import PUBLIC, connect, no_failed_request, policy, status

pytestmark = pytest.mark.cluster
ALTERS_CLUSTER = True


@pytest.fixture
def directory(cluster, policies, client, seen):
    """The proxy directory of the server's node, which enforces PUBLIC."""
    policies.apply(policy("ingress", PUBLIC, peers={}))
    return proxy_directory(cluster.layout.node_state("node2"))


def test_agent_and_envoy_supervisor_restarts_fail_no_http_request_without_nats(
    cluster, policies, client, server, directory
):
    envoy = envoy_in(directory)
    with no_failed_request(client, server):
        cluster.restart("agent/node2")
        for number in (signal.SIGTERM, signal.SIGKILL):
            os.kill(former := block_until(lambda: supervisor_in(directory)), number)
            block_until(lambda former=former: supervisor_in(directory) not in (0, former))
        cluster.freeze("nats")
        try:
            cluster.kill("agent/node2")
            os.kill(former := block_until(lambda: supervisor_in(directory)), signal.SIGKILL)
            cluster.start("agent/node2", wait=False)
            block_until(lambda: supervisor_in(directory) not in (0, former))
        finally:
            cluster.thaw("nats")
        block_until(lambda: not policies.cilia("status").returncode)
        policies.apply(policy("ingress", PUBLIC, {"path": "/new"}, peers={}))
    assert (status(client, server.ipv4, "/new"), envoy_in(directory)) == (200, envoy)


def test_envoy_binary_is_replaced_without_breaking_connections(
    cluster, client, server, directory, envoy, tmp_path_factory
):
    former, copy = envoy_in(directory), shutil.copy(envoy, tmp_path_factory.mktemp("envoy"))
    with no_failed_request(client, server, on_one_connection=False), connect(client, server.ipv4) as old:
        assert old.status() == 200
        cluster.restart("agent/node2", settings={"proxy-envoy": copy})
        block_until(lambda: envoy_in(directory) != former)
        assert old.status() == 200
    block_until(lambda: not read_birth(former))


def test_dead_envoy_fails_closed_and_restarts_without_the_agent(cluster, policies, client, server, seen, directory):
    os.kill(supervisor := block_until(lambda: supervisor_in(directory)), signal.SIGSTOP)
    try:
        os.kill(block_until(lambda: envoy_in(directory)), signal.SIGKILL)
        block_until(lambda: "HTTP or TLS rules" in policies.cilia("status").stdout)
        assert {status(client, address, "/admin") for address in server.addresses} == {"reset"}
        assert status(cluster.host("node2"), server.ipv4, "/healthz") == 200
        cluster.kill("agent/node2")
    finally:
        os.kill(supervisor, signal.SIGCONT)
    block_until(lambda: status(client, server.ipv4, "/admin") == 403)
    cluster.start("agent/node2")
    assert [each.path for each in seen] == ["/healthz"]


def test_frozen_envoy_supervisor_delays_policy_ack_but_not_l4_revocation(policies, client, server, serve, directory):
    serve(server, 81)
    policies.apply(policy("ingress", port=81, name="plain"))
    os.kill(supervisor := block_until(lambda: supervisor_in(directory)), signal.SIGSTOP)
    change = policy("ingress", {"path": "/new"}, peers={}) + policy("ingress", port=82, name="plain")
    try:
        run = policies.cilia("policy", "apply", "-f", "-", "--wait", "--timeout", "10s", text=change)
        assert (bool(run.returncode), "node2" in run.stdout + run.stderr) == (True, True), run
        block_until(lambda: status(client, server.ipv4, port=81, seconds=0.3) == "dropped")
    finally:
        os.kill(supervisor, signal.SIGCONT)
    policies.apply(change)
    assert [status(client, server.ipv4, path) for path in ("/public", "/new")] == [403, 200]


def test_corrupt_l7_proxy_state_file_is_rewritten(client, server, directory):
    with no_failed_request(client, server):
        (directory / STATE_FILE).write_text("{")
        block_until(lambda: "public" in (directory / STATE_FILE).read_text())


def test_proxy_processes_exit_after_last_l7_rule_is_removed(policies, directory):
    processes = envoy_in(directory), supervisor_in(directory)
    assert all(map(read_birth, processes))
    policies.delete_all()
    block_until(lambda: not any(map(read_birth, processes)))
