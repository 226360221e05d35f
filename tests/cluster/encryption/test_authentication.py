"""The example of docs/guides/authentication.md, with and without encryption and control plane."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from laboratory.encryption import encrypt, through_wireguard
from laboratory.pool import in_both_modes
from laboratory.traffic.attempts import reaches_udp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.traffic import PORT, Datagrams, marked_traffic, pods_on

pytestmark = pytest.mark.cluster
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)

PAGE = (Path(__file__).parents[3] / "docs/guides/authentication.md").read_text()
(POLICY,) = re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)
WEB = "fromEndpoints: [{matchLabels: {app: web}}]"


def shop(cluster):
    """Return the database, a client on its node, and a client on another node."""
    db, near = (cluster.pod("node1", "shop", app, {"app": app}) for app in ("db", "web"))
    return db, near, *pods_on(cluster, "node2", app="web")


def wait_for_drop(policies, source):
    def is_reported():
        lines = policies.cilia("observe", "--verdict", "DROPPED", "--last", "20").stdout.splitlines()
        return any("auth-required" in line and source in line for line in lines)

    block_until(is_reported)


def test_documented_authentication_policy_passes_traffic_only_with_encryption(unencrypted, policies):
    db, near, far = shop(unencrypted)
    refused = policies.cilia("policy", "apply", "-f", "-", text=POLICY)
    assert refused.returncode != 0
    assert "cilia encrypt enable" in refused.stderr
    with marked_traffic((near, db), (far, db)) as traffic:
        for line in re.findall(r"^cilia (.*)", PAGE, re.MULTILINE):
            run = policies.cilia(*line.replace("db.yaml", "-").split(), text=POLICY)
            assert run.returncode == 0, run.stdout + run.stderr
        encrypt(unencrypted, "rotate")
        traffic.assert_encrypted(unencrypted, "node1", "node2")
    assert traffic.losses() == []


@pytest.mark.parametrize("peers", [WEB, "fromEntities: [cluster]", "fromEntities: [all]"])
async def test_authentication_rule_admits_new_pods_first_packet_but_not_remote_host(encrypted, policies, peers):
    (db,) = pods_on(encrypted, "node1", app="db")
    policies.apply(POLICY.replace(WEB, peers))
    async with echoing([db], udp=[PORT]):
        with through_wireguard(encrypted, "node1", "node2"):
            for name in ("first", "second"):
                web = encrypted.pod("node2", "shop", name, {"app": "web"})
                for address in db.addresses:
                    assert await reaches_udp(web, address, PORT, seconds=10)
        assert not await reaches_udp(encrypted.host("node2"), db.addresses[0], PORT)


def test_only_flows_that_need_authentication_stop_while_encryption_is_off(unencrypted, policies):
    db, near, far = shop(unencrypted)
    (other,) = pods_on(unencrypted, "node1")
    stored = policies.cilia("policy", "apply", "-f", "-", "--wait", "--allow-unenforced", text=POLICY)
    assert stored.returncode == 0, stored.stderr
    with marked_traffic((far, db), (near, db), (far, other), kinds=[Datagrams], is_answered=False) as traffic:
        guarded = [each for each in traffic.streams if each.client is far and each.address in db.addresses]

        def assert_dropped():
            firsts = [each.sent for each in guarded]
            traffic.wait_for_attempts()
            for stream, first in zip(guarded, firsts, strict=True):
                assert stream.echoed.isdisjoint(range(first, stream.sent))
            wait_for_drop(policies, "web-node2")

        for _ in range(2):
            encrypt(unencrypted, "disable", "--force")
            assert_dropped()
            encrypt(unencrypted, "enable")
            counts = [(each, each.sent) for each in traffic.streams if each not in guarded]
            traffic.assert_encrypted(unencrypted, "node1", "node2")
    assert all(stream.echoed >= set(range(sent)) for stream, sent in counts)


def test_new_flows_authenticate_while_the_control_plane_is_frozen(encrypted, policies):
    db, _, far = shop(encrypted)
    policies.apply(POLICY)
    with ExitStack() as stack:
        for name in ("nats", "etcd"):
            encrypted.freeze(name)
            stack.callback(encrypted.thaw, name)
        with marked_traffic((far, db)) as traffic:
            traffic.assert_encrypted(encrypted, "node1", "node2")
    assert traffic.losses() == []
