"""Labels of node and API server addresses, from etcd's keys to the rows of the prefixes table."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import permutations
from random import Random

import msgspec
import pytest

from cilia.contracts.identities import host_range, node_range, prefix_range
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.labels import from_canonical
from cilia.contracts.node_addresses import Criterion, CriterionKind, address_keys
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.service_parts import ServicePart
from cilia.contracts.tables import PREFIXES, Node, PolicyObject, PrefixRow
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.stored.policies import prefixes_of
from cilia.runtime.errors import BadConfig, Refused
from cilia.store.kvstore import replicate
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from services.identity.address_writer import AddressWriter, reserve_criteria
from services.identity.allocator import Allocator
from services.identity.backfill import Backfill
from services.identity.cache import API_SERVICE, IdentityCache
from services.identity.config import Config
from services.identity.gc import GCCounters, IdentityGC
from services.identity.recovery import rows_to_restore
from tests.fakes.clock import end, in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.model.policy.language.mistakes import cnp

KEYS = Keys("test")
ONE, TWO, OUTSIDE = "192.0.2.1", "192.0.2.2", "203.0.113.9"
SERVER, REMOTE, HOST = "reserved:kube-apiserver", "reserved:remote-node", "reserved:host"
IP_BLOCK = """
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p, namespace: shop},
 spec: {podSelector: {}, egress: [{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [192.0.2.2/32]}}]}]}}
"""


@pytest.fixture(autouse=True)
def services_are_stored_as_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("services.identity.cache.read_part", msgspec.json.Decoder(ServicePart).decode)


class Cluster:
    """An etcd with two nodes, and the prefixes table after each step of a leader."""

    def __init__(self) -> None:
        self.etcd, self.cache = FakeEtcd(), IdentityCache(KEYS)
        self.tables: list[dict[str, PrefixRow]] = []
        self.put(KEYS.services + "service", ServicePart(API_SERVICE, is_imported=True))
        self.node(1)
        self.node(2)

    def put(self, key: str, value: object) -> None:
        self.etcd.set(key, msgspec.json.encode(value))

    def node(self, number: int, *addresses: str) -> None:
        name, block = NodeName(f"n{number}"), f"10.0.{number}.0/24"
        self.put(KEYS.node(name), Node(name, f"192.0.2.{number}", "", (), (block,), addresses, in_kubernetes=name))
        self.put(KEYS.node_labels + name, NodeLabels({"kubernetes.io/hostname": name, "rack": "a"}))

    async def policy(self, name: str, text: str) -> None:
        (found,) = parse_policies(text)
        kind, namespace, own = found.key.split("/")
        self.put(
            KEYS.policy(name), PolicyObject(kind, namespace, own, found.document, prefixes=prefixes_of(found.policy))
        )
        await asyncio.sleep(1)

    async def list_servers(self, *addresses: str, seconds: float = 1) -> None:
        self.put(KEYS.services + "slice", ServicePart(API_SERVICE, True, addresses=addresses, is_imported=True))
        await asyncio.sleep(seconds)

    @property
    def servers(self) -> set[str]:
        return {prefix.partition("/")[0] for prefix, row in self.tables[-1].items() if row.is_api_server}

    def labels(self, address: str, *, own: bool = False) -> set[str]:
        row = self.tables[-1].get(f"{address}/32")
        return set(map(str, from_canonical(self.cache.labels_of(row.host if own else row.identity)))) if row else set()

    async def _follow(self) -> None:
        rows = {}
        async for step in replicate(self.etcd, KEYS.root, self.cache.prefixes):
            rows.update(
                {each.key: each.row for each in apply_events(self.cache, step, Unreadable()) if each.table is PREFIXES}
            )
            self.tables.append({prefix: row for prefix, row in rows.items() if row})

    @asynccontextmanager
    async def leader(self, *configured: str, cidrs_match_nodes: bool = False) -> AsyncIterator[None]:
        etcd, servers = self.etcd, Config(kube_apiserver_addresses=configured).configured_servers
        cache = self.cache = IdentityCache(KEYS, cidrs_match_nodes=cidrs_match_nodes)
        ranges = (prefix_range(), node_range(), host_range())
        cidrs, nodes, hosts = (Allocator(etcd, KEYS, cache, each, Random(1)) for each in ranges)
        backfill = Backfill(cidrs, nodes, hosts, cache, lambda: True)
        writer = AddressWriter(etcd, KEYS, cache, backfill.allocator_of, servers, 60)
        gc = IdentityGC(etcd, KEYS, cache, lambda: True, 5, 100, GCCounters())
        tasks = [asyncio.create_task(loop()) for loop in (self._follow, backfill.run, writer.run, gc.run)]
        await asyncio.sleep(1)
        try:
            yield
        finally:
            await end(*tasks)


@in_fake_time
async def test_removed_api_server_ip_keeps_apiserver_label_for_grace_period() -> None:
    cluster = Cluster()
    async with cluster.leader():
        assert cluster.tables[-1] == {}
        await cluster.list_servers(ONE)
        assert (cluster.labels(ONE), cluster.labels(ONE, own=True)) == ({SERVER, REMOTE}, {SERVER, HOST})
        await cluster.list_servers(OUTSIDE, seconds=55)
        assert cluster.servers == {ONE, "10.0.1.1", OUTSIDE}
        await cluster.list_servers(seconds=100)
    async with cluster.leader():
        await asyncio.sleep(100)
        assert cluster.servers == {OUTSIDE}
        assert cluster.labels(OUTSIDE) == {SERVER, f"cidr:{OUTSIDE}/32", "reserved:world-ipv4"}
        stored = {key: cluster.etcd.value(key) for key in cluster.etcd.records if key.startswith(KEYS.all_identities)}
        assert dict(rows_to_restore(KEYS, cluster.cache).rows()) == stored


@in_fake_time
async def test_apiserver_label_follows_node_that_owns_configured_api_server_ip() -> None:
    cluster = Cluster()
    async with cluster.leader(OUTSIDE):
        for number, addresses, more in (
            (1, [OUTSIDE], {ONE, "10.0.1.1"}),
            (2, [OUTSIDE], ()),
            (1, [], {TWO, "10.0.2.1"}),
        ):
            cluster.node(number, *addresses)
            await asyncio.sleep(1)
            assert cluster.servers == {OUTSIDE, *more}
    async with cluster.leader():
        await asyncio.sleep(90)
        assert (cluster.tables[-1], cluster.cache.identities) == ({}, {})


@pytest.mark.parametrize("address", [ONE, OUTSIDE])
@in_fake_time
async def test_apiserver_entity_survives_overlapping_rules_and_restarts(address: str) -> None:
    cluster = Cluster()
    async with cluster.leader():
        await cluster.list_servers(address)
    cluster.tables.clear()
    for order in permutations(("toEntities: [kube-apiserver]", f"toCIDR: [{address}/32]", "toEntities: [world]")):
        for rule in order * 2:
            async with cluster.leader(cidrs_match_nodes=True):
                if cluster.etcd.value(KEYS.policy(rule)):
                    cluster.etcd.remove(KEYS.policy(rule))
                    await asyncio.sleep(20)
                else:
                    await cluster.policy(rule, cnp(f"egress: [{{{rule}}}]"))
                    assert "toCIDR" not in rule or f"cidr:{address}/32" in cluster.labels(address)
    assert all(table[f"{address}/32"].is_api_server for table in cluster.tables)


@in_fake_time
async def test_node_ips_get_cidr_labels_from_ipblock_but_not_tocidr_rules_by_default() -> None:
    cluster = Cluster()
    async with cluster.leader():
        await cluster.policy("cidr", cnp("egress: [{toCIDR: [192.0.2.0/24]}]"))
        assert cluster.labels(ONE) == set()
        await cluster.policy("block", IP_BLOCK)
        assert cluster.labels(TWO, own=True) == {HOST, "node-cidr:192.0.2.2/32"}
    cluster.etcd.set(f"{address_keys(KEYS)}{ONE}/32", b"damaged")
    async with cluster.leader():
        assert cluster.labels(ONE) == {REMOTE, "node-cidr:0.0.0.0/0"}


@in_fake_time
async def test_gateway_gets_the_prefix_of_its_nodes_address_while_a_policy_names_it() -> None:
    cluster = Cluster()
    cluster.node(2, "198.51.100.2")
    async with cluster.leader():
        await asyncio.sleep(1)
        await cluster.policy("block", IP_BLOCK.replace("0.0.0.0/0", "192.0.2.0/24"))
        assert cluster.labels("10.0.1.1") == {REMOTE, "underlay-node-cidr:192.0.2.0/24"}
        assert cluster.labels("10.0.2.1") == {REMOTE, "underlay-node-cidr:192.0.2.2/32"}
        assert cluster.labels("198.51.100.2") == set()
        cluster.etcd.remove(KEYS.policy("block"))
        await asyncio.sleep(20)
        assert cluster.labels("10.0.1.1") == set()


@in_fake_time
async def test_single_hostname_node_selector_needs_two_identities_for_any_node_count() -> None:
    cluster = Cluster()
    for number in range(3, 120):
        cluster.node(number)
    async with cluster.leader():
        await cluster.policy("p", cnp("egress: [{toNodes: [{matchLabels: {kubernetes.io/hostname: n1}}]}]"))
        assert cluster.labels(ONE) == {REMOTE, "node:kubernetes.io/hostname=n1"}
        assert cluster.labels(TWO) == {REMOTE, "node:kubernetes.io/hostname=(other)"}
        assert (len(cluster.cache.identities), len(cluster.tables[-1])) == (2, 2 * 119)
        cluster.put(KEYS.node_labels + "n1", NodeLabels({}))
        cluster.etcd.remove(KEYS.node(NodeName("n2")))
        await asyncio.sleep(1)
        assert cluster.labels(ONE) == cluster.labels(TWO) == set()


@in_fake_time
async def test_node_cidr_label_reservation_expires_if_no_policy_uses_it() -> None:
    cluster = Cluster()
    async with cluster.leader():

        async def reserve(kind: CriterionKind, value: str) -> int:
            return await reserve_criteria(cluster.etcd, KEYS, cluster.cache, [Criterion(kind, value)])

        assert await reserve(CriterionKind.BLOCK, "198.51.100.0/24") == 0
        assert await reserve(CriterionKind.BLOCK, "192.0.2.0/24") == cluster.etcd.revision
        assert cluster.labels(ONE) == {REMOTE, "node-cidr:192.0.2.0/24"}
        for kind, value in ((CriterionKind.LISTED_SERVER, f"{ONE}/32"), (CriterionKind.BLOCK, "nowhere")):
            with pytest.raises(Refused, match="node_criteria"):
                await reserve(kind, value)
        await asyncio.sleep(65)
        assert cluster.tables[-1] == {}


@pytest.mark.parametrize("value", ["pods", "10.0.0.1:6443", "10.0.0.0/8", "127.0.0.1", "fd00::1%eth0"])
def test_invalid_node_identity_setting_error_names_the_setting(value: str) -> None:
    with pytest.raises(BadConfig, match="kube_apiserver_addresses"):
        Config(kube_apiserver_addresses=(value,))
    with pytest.raises(BadConfig, match="policy_cidr_match_mode"):
        Config(policy_cidr_match_mode=(value,))
