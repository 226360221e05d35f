"""A compromised cluster c tries to reach the pod ``secret`` in cluster a.

That pod admits only the host and the web pods of a and b. Traffic between a and b must continue.
"""

import asyncio
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from ipaddress import ip_address
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from cilia.cli.localcluster.discovery import credentials_directory
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.processes import GATEWAY_PORTS
from cilia.contracts.identities import Numbering, Reserved
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.labels import CLUSTER
from cilia.contracts.mesh import Membership, Reach, SharedBackend
from cilia.contracts.mesh_service import PeerCredentials
from cilia.contracts.tables import NODES, Endpoint, Node
from cilia.kernel.reach.sockets import listen
from cilia.runtime.pki.sealing import SECRETS_KEY, read_keys, unseal
from laboratory.balancing.clients import SILENCE_SECONDS, SILENT, outcome
from laboratory.balancing.manifests import TARGET_PORT, service
from laboratory.faults.untrusted_host import stranger_on
from laboratory.wait import block_until
from tests.cluster.attacks.datagrams import PORT, datagram
from tests.cluster.convergence import converge, read_etcd
from tests.cluster.mesh.extent import in_one_mode
from tests.cluster.mesh.forger import Forger, forging
from tests.cluster.mesh.global_services import global_service, wait_for_backends, ways_to
from tests.cluster.mesh.rules import in_shop, pods
from tests.cluster.mesh.stage import MeshFixture
from tests.cluster.mesh.traffic import between, guard, senders_heard, steady, ways
from tests.cluster.mesh.union import imported

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
PORTS = (("tcp", socket.IPPROTO_TCP, TARGET_PORT), ("udp", socket.IPPROTO_UDP, TARGET_PORT))


@pytest.fixture
def secret(stage: MeshFixture) -> Pod:
    a, b, _ = stage
    pod = a.add("node1", "secret", {"app": "secret"})
    allowed = [{"fromEndpoints": [pods("web"), pods("web", b.name)]}, {"fromEntities": ["host"]}]
    a.apply(in_shop("secret", pods("secret"), ingress=allowed))
    guard(stage)
    return pod


@contextmanager
def attacked(stage: MeshFixture, secret: Pod) -> Iterator[Forger]:
    """Have c forge during the block; then see that it is kept out, and a has b's rows as before."""
    a, b, c = stage
    with steady(stage, [*between(a, b), *ways(b.web, secret.addresses), *ways(a.web, secret.addresses)]):
        before = imported(a.cluster, b.name)
        with forging(c) as forger:
            yield forger
            asyncio.run(converge(a.cluster))
            assert {outcome(*way, seconds=SILENCE_SECONDS) for way in ways(c.web, secret.addresses)} == {SILENT}
            assert imported(a.cluster, b.name) == before
        stage.converge()


def wait_for_refusals(stage: MeshFixture, count: int) -> None:
    block_until(lambda: stage.a.wait_for(stage.c, Reach.READY).refused >= count)


@in_one_mode
def test_compromised_cluster_cannot_claim_another_clusters_id_or_name(stage: MeshFixture, secret: Pod) -> None:
    a, b, c = stage
    theirs = a.wait_for(b, Reach.READY).remote.membership
    with attacked(stage, secret) as forger:
        own = msgspec.json.decode(forger.honest["membership"], type=Membership)
        for claim in (
            replace(own, numbering=theirs.numbering),
            replace(own, numbering=Numbering(own.numbering.cluster_id, 9)),
            replace(own, name=theirs.name),
        ):
            forger.put({"membership": own})
            a.wait_for(c, Reach.READY)
            forger.put({"membership": claim})
            assert a.wait_for(c, Reach.REFUSED).remote.membership == own


@in_one_mode
def test_compromised_cluster_cannot_claim_another_clusters_identity_or_label(stage: MeshFixture, secret: Pod) -> None:
    a, b, c = stage
    key, number = f"endpoints/node1/{c.web.endpoint.id}", c.web.endpoint.identity
    with attacked(stage, secret) as forger:
        row, labels = msgspec.json.decode(forger.honest[key], type=Endpoint), forger.honest[f"identities/{number}"]
        claims: list[dict[str, object]] = [
            {f"identities/{number}": labels + f"k8s:{CLUSTER}={b.name};".encode()},
            {f"identities/{number}": labels + f"any:{CLUSTER}={a.name};".encode()},
            {f"identities/{number}": labels + b"reserved:host=;"},
            *({f"identities/{each}": labels, key: replace(row, identity=each)} for each in others_numbers(stage)),
        ]
        for claim in claims:
            forger.put({key: row, f"identities/{number}": labels})
            block_until(
                lambda: any(each.endswith(key.removeprefix("endpoints")) for each in imported(a.cluster, c.name))
            )
            forger.put(claim)
            block_until(
                lambda: not any(each.endswith(key.removeprefix("endpoints")) for each in imported(a.cluster, c.name))
            )
            asyncio.run(converge(a.cluster))
            assert outcome(*ways(c.web, secret.addresses)[1], seconds=SILENCE_SECONDS) == SILENT


def others_numbers(stage: MeshFixture) -> tuple[int, ...]:
    return stage.b.web.endpoint.identity, stage.a.web.endpoint.identity, Reserved.HOST.value


def test_compromised_cluster_cannot_claim_another_clusters_cidr_node_or_pod(stage: MeshFixture, secret: Pod) -> None:
    a, b, c = stage
    with attacked(stage, secret) as forger:
        node = msgspec.json.decode(forger.honest["nodes/node1"], type=Node)
        row = msgspec.json.decode(forger.honest[f"endpoints/node1/{c.web.endpoint.id}"], type=Endpoint)
        before, claims = imported(a.cluster, c.name), dict[str, object]()
        for number, victim in enumerate((a, b)):
            theirs, spare = victim.services.read(NODES)[NodeName("node1")], str(ip_address(node.ipv4) + 100 + number)
            claims |= {
                f"nodes/blocks{number}": Node(
                    NodeName(f"blocks{number}"), spare, pod_cidrs=theirs.pod_cidrs, routing=node.routing
                ),
                f"nodes/address{number}": replace(theirs, name=f"address{number}", pod_cidrs=()),
                f"endpoints/node1/{900 + number}": replace(
                    row, id=900 + number, ipv4=victim.web.ipv4, ipv6=victim.web.ipv6
                ),
                f"endpoints/../../endpoints/{victim.name}/node1/1": row,
            }
        own = msgspec.json.decode(forger.honest["membership"], type=Membership)
        forger.put({"membership": replace(own, pod_networks=("10.0.0.0/8", "fd00::/8"), node_networks=("0.0.0.0/0",))})
        forger.put(claims | {"nodes/broken": b"{", "nodes/huge": bytes(1 << 20)})
        wait_for_refusals(stage, len(claims) + 2)
        assert imported(a.cluster, c.name) == before


@in_one_mode
def test_compromised_cluster_cannot_attract_or_redirect_service_traffic(stage: MeshFixture, secret: Pod) -> None:
    a, b, c = stage
    only_b = {"service.cilia.io/clusters": b.name}
    a.services.apply(service("private", type="ClusterIP"), global_service("chosen", **only_b), global_service())
    with attacked(stage, secret) as forger:
        victims = (*secret.addresses, *b.web.addresses, a.cluster.host("node1").ipv4, "127.0.0.1", "169.254.169.254")
        offers = [("shop/web", address) for address in victims]
        offers += [
            (name, address) for name in ("shop/private", "shop/chosen", "shop/web") for address in c.web.addresses
        ]
        forger.put({f"backends/{name}/{address}": SharedBackend(name, address, PORTS) for name, address in offers})
        wait_for_refusals(stage, len(victims))
        wait_for_backends(ways_to(a), a, c)
        for name in ("private", "chosen"):
            wait_for_backends(ways_to(a, name), a)


def test_compromised_cluster_cannot_send_with_another_clusters_identity(stage: MeshFixture, secret: Pod) -> None:
    """With native routing no number travels, and the sender's address alone says who it is."""
    a, b, c = stage
    outer = c.cluster.host("node1").ipv4
    sources = (c.web, c.hidden, b.web, b.hidden, a.web, a.cluster.host("node1"))
    with (
        stranger_on(a.cluster) as wire,
        closing(listen(secret, PORT, socket.SOCK_DGRAM)) as sink,
        closing(listen(a.hidden, PORT, socket.SOCK_DGRAM)) as open_to_c,
    ):
        for family, address in enumerate(secret.addresses):
            for port, (source, number) in enumerate((one, each) for one in sources for each in others_numbers(stage)):
                wire.tunnel(
                    "node1", datagram(source.addresses[family], address, sport=40000 + port), number, outer=outer
                )
            honest = datagram(c.web.addresses[family], a.hidden.addresses[family])
            if stage.routing == "overlay":
                wire.tunnel("node1", honest, c.web.endpoint.identity, outer=outer)
            else:
                wire.send("node1", datagram(c.web.addresses[family], address))
                wire.send("node1", datagram(a.web.addresses[family], address))
                wire.send("node1", honest)
            block_until(lambda: senders_heard(open_to_c))
        assert senders_heard(sink) == []


@in_one_mode
def test_cluster_mesh_certificate_can_only_read_exported_state(stage: MeshFixture, tmp_path: Path) -> None:
    a, b, c = stage
    (record,) = asyncio.run(read_etcd(c.cluster, Keys(c.name).secrets + a.name))
    assert b"PRIVATE KEY" not in record.value
    secret_keys = read_keys(credentials_directory(c.name) / "mesh" / SECRETS_KEY)
    credentials = msgspec.json.decode(unseal(secret_keys, record.key, record.value), type=PeerCredentials)
    for name, text in (("cert", credentials.certificate), ("key", credentials.key)):
        (tmp_path / name).write_text(text)

    def succeeds(address: str, *words: str, given: str = "") -> bool:
        command = ("nsenter", f"--net={netns_path(c.cluster.layout.hub)}", "env", "ETCDCTL_API=3", "etcdctl")
        flags = (
            f"--endpoints=https://{address}",
            "--insecure-skip-tls-verify",
            f"--cert={tmp_path}/cert",
            f"--key={tmp_path}/key",
        )
        bound = () if address == gateway else ("--dial-timeout=1s", "--command-timeout=1s")
        return not subprocess.run(
            (*command, *flags, *bound, *words), input=given.encode(), capture_output=True, check=False
        ).returncode

    keys, gateway = Keys(a.name), f"{a.cluster.layout.hub_address}:{GATEWAY_PORTS[0]}"
    assert succeeds(gateway, "get", keys.export.membership)
    for words in (
        ("get", "--prefix", keys.root),
        ("get", "--prefix", keys.secrets),
        ("get", "--from-key", keys.export.root),
        ("put", keys.export.membership, "forged"),
        ("del", keys.export.membership),
        ("compact", "2"),
        ("lease", "grant", "60"),
    ):
        assert not succeeds(gateway, *words), words
    assert not succeeds(gateway, "txn", given=f"\nput {keys.export.membership} forged\n\n\n")
    assert not succeeds(a.cluster.layout.etcd, "get", keys.export.membership)
    assert not succeeds(f"{b.cluster.layout.hub_address}:{GATEWAY_PORTS[0]}", "get", Keys(b.name).export.membership)
