"""Tests the operator's periodic checks with a fake etcd and a scripted ipam."""

from collections.abc import Callable

import msgspec

from cilia.contracts.ipam import PoolUsage, PoolUsages
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Finding, PolicyObject, Pool
from cilia.store.replica.leadership import leader_fence
from services.operator.cache import OperatorCache
from services.operator.certificates import Certificates
from services.operator.checker import ClusterChecker, CompactionMonitor, RowChecks
from services.operator.config import Config
from tests.fakes.etcd import FakeEtcd
from tests.unit.agent.scripted_bus import ScriptedBus

KEYS = Keys("test")
FULL = PoolUsages((PoolUsage("default", Pool("10.1.0.0/24", 28), 16, 16),))


def rounds(etcd: FakeEtcd, meanwhile: Callable[[], object]) -> ClusterChecker:
    """Return the rounds of replica a, to which something happens while it looks."""

    def answer(_request: object) -> PoolUsages:
        meanwhile()
        return FULL

    bus, config = ScriptedBus(ipam_usage=answer).as_bus(), Config(cluster="test", replica="a")
    certificates = Certificates(bus, config, lambda: 0.0)
    compaction = CompactionMonitor(etcd, KEYS.progress("operator"), lambda: 0.0)
    fence = leader_fence(KEYS, "operator", "a")
    return ClusterChecker(bus, etcd, KEYS, OperatorCache(KEYS), certificates, config, fence, compaction=compaction)


async def test_operator_that_loses_leadership_during_check_writes_nothing() -> None:
    """As if it was paused there, past its lease: see cilium/cilium#42920."""
    etcd = FakeEtcd()
    etcd.set(KEYS.leader("operator"), b"a")
    await rounds(etcd, lambda: etcd.set(KEYS.leader("operator"), b"b")).check_once()
    assert etcd.keys(KEYS.findings) == []
    etcd.set(KEYS.leader("operator"), b"a")
    await rounds(etcd, lambda: None).check_once()
    (finding,) = etcd.keys(KEYS.findings)
    assert "the pool is full" in msgspec.json.decode(etcd.value(finding) or b"")[0]


async def test_new_operator_leader_keeps_etcd_compaction_warning_until_next_compaction() -> None:
    etcd, key = FakeEtcd(), KEYS.finding("compaction/etcd")
    etcd.set(KEYS.leader("operator"), b"a")
    etcd.set(key, b"{}")
    successor = rounds(etcd, lambda: None)
    successor.cache.findings["compaction/etcd"] = Finding("not compacted", 0)
    await successor.check_once()
    assert key in etcd.keys(KEYS.findings)
    etcd.forget_history()
    await successor.check_once()
    assert key not in etcd.keys(KEYS.findings)


async def test_operator_warning_about_policy_is_not_cleared_by_changes_to_other_policies() -> None:
    checks, cache = RowChecks(), OperatorCache(KEYS)
    for name in ("a", "b"):
        cache.policies[name] = PolicyObject("CiliumNetworkPolicy", "shop", name, "{")
        assert [*await checks.check_policies(cache)] == [*cache.policies]
    del cache.policies["a"]
    assert [*await checks.check_policies(cache)] == ["b"]
