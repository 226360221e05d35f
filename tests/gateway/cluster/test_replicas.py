"""Replicas are confined, and keep serving through changes, restarts and upgrades."""

import os
import shutil
import signal
from pathlib import Path

import pytest

from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.services import SERVICES
from laboratory.faults.etcd_backups import restore_snapshot
from laboratory.wait import block_until
from tests.cluster.http.web import serving
from tests.gateway.cluster.site import ADDRESSES, GATEWAY, OBJECTS, ROUTE

pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def replicas(site):
    return site.settle()


def test_each_gateway_replica_has_its_own_user_and_directory_and_no_capability(replicas):
    users = set()
    for each in replicas:
        private = Path(f"/proc/{each.supervisor}/root/dev/shm").stat()
        assert private.st_mode & 0o777 == 0o700
        users.add(private.st_uid)
        for pid in (each.supervisor, each.envoy):
            status = Path(f"/proc/{pid}/status").read_text()
            for line in (f"CapPrm:\t{0:016}", "NoNewPrivs:\t1", "Uid:" + f"\t{private.st_uid}" * 4):
                assert line in status
    assert len(users - {0}) == 2


@pytest.mark.parametrize("process", ["supervisor", "envoy"])
def test_wait_names_a_frozen_gateway_replica(site, replicas, process):
    route, frozen = ROUTE % {"name": "late"}, replicas[0]
    os.kill(pid := getattr(frozen, process), signal.SIGSTOP)
    try:
        waited = site.attempt("apply", "-f", "-", "--wait", "--timeout", "6s", text=route)
    finally:
        os.kill(pid, signal.SIGCONT)
    assert waited.returncode
    assert frozen.node in waited.stdout + waited.stderr
    with site.applied(route):
        assert site.get("late.test") == 200
    assert site.get("late.test") == 404


def test_no_gateway_request_fails_while_certificates_and_backends_change(site):
    def mark(backend, state):
        site.cilia("service", "mark", "shop/web", backend, "--state", state, "--wait")

    new = site.cluster.pod("node3", "shop", "new", {"app": "starting"})
    with serving(new) as seen, site.no_failed_request():
        for _ in range(2):
            assert site.renew_certificate() == site.fetch_certificate()
        new.relabel({"app": "web"})
        block_until(lambda: seen)
        mark("web", "terminating")
        mark("web", "active")
        mark("new", "terminating")
        new.delete()


def test_no_request_to_a_routed_gateway_address_fails_while_the_agent_restarts(site, replicas):
    """An announced address would move to the other replica, which ends its connections."""
    hub, node = f"-n {site.cluster.layout.hub}", site.cluster.host(replicas[0].node)
    ip(hub, [f"route add {each} via {hop}" for each, hop in zip(ADDRESSES, node.addresses, strict=True)])
    try:
        with site.no_failed_request():
            site.cluster.restart(f"agent/{node.name}")
            with site.applied(ROUTE % {"name": "restarted"}):
                assert site.get("restarted.test") == 200
    finally:
        ip(hub, [f"route del {each}" for each in ADDRESSES])
    assert site.replicas() == replicas


def test_no_gateway_request_fails_with_dsr_and_maglev_while_the_announced_address_moves(site, replicas):
    annotations = "{service.cilium.io/forwarding-mode: dsr, service.cilium.io/lb-algorithm: maglev}"
    name = "  gatewayClassName: cilium\n"
    site.cluster.restart("service/loadbalancer-1", settings={"gateway-traffic-policy": "Cluster"})
    try:
        site.apply(OBJECTS.replace(name, f"{name}  infrastructure: {{annotations: {annotations}}}\n"))
        assert site.services.read(SERVICES)[GATEWAY].balancing.forwarding == "dsr"
        with site.no_failed_request():
            for node in site.cluster.state.nodes:
                site.cluster.restart(f"agent/{node.name}")
    finally:
        site.cluster.restart("service/loadbalancer-1")
        site.apply(OBJECTS)
    assert site.replicas() == replicas


def test_no_gateway_request_fails_while_envoy_is_upgraded(site, replicas):
    with site.no_failed_request():
        Path(shutil.copy(site.envoy, site.envoy.with_suffix(".new"))).replace(site.envoy)
        block_until(lambda: not {each.runner for each in replicas} & {each.runner for each in site.replicas()})
        assert [each.node for each in site.settle()] == [each.node for each in replicas]


def test_killed_envoy_and_supervisor_serve_again_without_the_control_plane(site):
    stopped = [name for name in site.cluster.state.processes if not name.startswith("agent/")]
    for name in stopped:
        site.cluster.kill(name)
    try:
        for process in ("envoy", "supervisor"):
            for each in (before := site.replicas()):
                os.kill(getattr(each, process), signal.SIGKILL)
            block_until(lambda old=set(before): not old & set(site.replicas()))
            block_until(lambda: site.get(seconds=2) == 200)
            block_until(lambda: all(each.envoy for each in site.replicas()))
            assert site.fetch_certificate()
    finally:
        site.cluster.restart_gently(stopped, print)
    site.cilia("status", "--wait", "--timeout", "90s")


def test_gateway_replica_returns_after_its_agent_and_runner_were_killed(site, replicas):
    lost = replicas[0]
    site.cluster.kill(f"agent/{lost.node}")
    os.kill(lost.runner, signal.SIGKILL)
    block_until(lambda: not Path(f"/proc/{lost.envoy}/exe").exists())
    site.cluster.start(f"agent/{lost.node}")
    assert lost.runner not in [each.runner for each in site.settle()]


def test_drain_moves_a_gateway_replica_and_its_address_without_a_failed_request(site, replicas):
    moved = replicas
    with site.no_failed_request():
        for drained in replicas:  # one of their nodes announces the address
            (other,) = (each for each in moved if each != drained)
            site.cilia("node", "drain", drained.node)
            try:
                block_until(lambda: sum(bool(each.envoy) for each in site.replicas()) == 3)
                moved = site.settle()
            finally:
                site.cilia("node", "undrain", drained.node)
            assert other in moved
            assert drained.node not in [each.node for each in moved]
            assert site.settle() == moved


def test_restore_returns_to_the_saved_routes_without_a_failed_request(site, replicas, tmp_path):
    site.cilia("backup", "--file", str(backup := tmp_path / "backup.db"))
    site.apply(ROUTE % {"name": "unsaved"})
    assert site.get("unsaved.test") == 200
    with site.no_failed_request():
        restore_snapshot(site.cluster, backup)
        block_until(lambda: site.get("unsaved.test") == 404)
        site.cilia("status", "--wait", "--timeout", "90s")
    assert site.replicas() == replicas


def test_service_of_a_gateway_cannot_be_deleted(site):
    assert "belongs to a gateway" in site.attempt("service", "delete", GATEWAY).stderr
