"""Tests the recorder's flow table: aggregation, pagination and eviction."""

from cilia.contracts.flow_events import LABEL_CHARACTERS
from cilia.contracts.flows import DistinctFlow, FlowPeer, ListFlows, PolicyVerdict, RecordedFlow
from cilia.contracts.ids import Identity
from cilia.runtime.concurrency.time_slice import run_sync
from services.recorder.flow_table import FlowTable, to_recorded_flow

OF_B = "k8s:io.cilium.k8s.policy.cluster=b"
LABELS = {
    0x20100: ("k8s:app=web", OF_B, "k8s:io.kubernetes.pod.namespace=shop"),
    0x20102: ("k8s:app=web", OF_B, *(f"k8s:x{each}={'x' * 1000}" for each in range(30))),
    300: ("k8s:app=web", "k8s:io.kubernetes.pod.namespace=shop"),
    301: ("k8s:app=db", "k8s:io.kubernetes.pod.namespace=shop"),
    400: ("k8s:app=web", "k8s:io.kubernetes.pod.namespace=shop"),
}


def seen(port: int = 80, *, source: FlowPeer | None = None, last_ns: int = 10, **more: object) -> RecordedFlow:
    flow = DistinctFlow(
        source or FlowPeer(300, "shop/web"),
        FlowPeer(301, "shop/db"),
        6,
        port,
        PolicyVerdict.ALLOWED,
        False,
        first_ns=min(5, last_ns),
        last_ns=last_ns,
        **more,  # type: ignore[arg-type]
    )
    found = to_recorded_flow(flow, lambda identity: LABELS.get(int(identity)))
    assert found is not None
    return found


def table(limit: int = 100) -> FlowTable:
    return FlowTable(limit, since_ns=1)


def test_recorded_flows_with_same_labels_merge_across_nodes_and_identities() -> None:
    kept = table()
    kept.add(seen(count=2, last_ns=20))
    kept.add(seen(source=FlowPeer(400, "shop/web"), count=3, last_ns=10))
    kept.add(seen(port=81))
    first, other = sorted(run_sync(kept.page(ListFlows())).flows, key=lambda flow: flow.port)
    assert (first.count, first.first_ns, first.last_ns) == (5, 5, 20)
    assert first.source.labels == LABELS[300]
    assert (first.protocol, other.port) == ("TCP", 81)


def test_flow_recorder_skips_unknown_identity_but_records_external_peer_as_world() -> None:
    unknown = DistinctFlow(FlowPeer(999), FlowPeer(301), 6, 80, PolicyVerdict.ALLOWED, False)
    assert to_recorded_flow(unknown, lambda identity: LABELS.get(int(identity))) is None
    outside = seen(source=FlowPeer(1 << 24 | 7, "", "192.0.2.9"))
    assert (outside.source.labels, outside.source.address) == (("reserved:world",), "192.0.2.9")
    node = seen(source=FlowPeer(6))
    assert node.source.labels == ("reserved:remote-node",)
    assert Identity(node.source.identity) == 6
    labels = ("node:zone=a", "reserved:remote-node")
    labelled = to_recorded_flow(
        DistinctFlow(FlowPeer(2 << 24 | 1), FlowPeer(301), 6, 80, PolicyVerdict.ALLOWED, False), lambda _: labels
    )
    assert labelled is not None
    assert labelled.source.labels == labels


def test_flow_recorder_pagination_returns_each_flow_once_during_inserts() -> None:
    kept = table()
    for port in range(40):
        kept.add(seen(port))
    found, after = [], ""
    for turn in range(100):
        page = run_sync(kept.page(ListFlows(after=after, limit=7)))
        found += [flow.port for flow in page.flows]
        kept.add(seen(1000 + turn))
        after = page.next
        if not after:
            break
    assert sorted(port for port in found if port < 1000) == list(range(40))


def test_listing_recorded_flows_applies_filters() -> None:
    kept = table()
    kept.add(seen(80, last_ns=10))
    kept.add(seen(81, last_ns=20, source=FlowPeer(2, "", "192.0.2.9")))
    assert [flow.port for flow in run_sync(kept.page(ListFlows(since_ns=15))).flows] == [81]
    assert [flow.port for flow in run_sync(kept.page(ListFlows(workload="shop/web"))).flows] == [80]
    assert len(run_sync(kept.page(ListFlows(workload="shop/db", namespace="shop"))).flows) == 2
    assert run_sync(kept.page(ListFlows(namespace="lab"))).flows == ()
    assert run_sync(kept.page(ListFlows(verdict=PolicyVerdict.DENIED))).flows == ()


def test_flow_recorder_evicts_oldest_external_flows_first() -> None:
    kept = table(limit=100)
    for port in range(60):
        kept.add(seen(port, last_ns=port))
    for port in range(1000, 1100):
        kept.add(seen(port, last_ns=port, source=FlowPeer(2, "", "192.0.2.9")))
    run_sync(kept.evict())
    ports = {flow.port for flow in kept.rows.values()}
    assert set(range(60)) <= ports
    assert len(ports) <= 100
    assert 1099 in ports
    assert kept.evicted == 160 - len(ports)
    assert kept.new == set(kept.rows)
    assert len(run_sync(kept.page(ListFlows(limit=1000))).flows) == len(ports)


def test_flow_recorder_distinguishes_peers_by_mesh_cluster() -> None:
    kept = table()
    for source in (FlowPeer(300, "shop/web"), FlowPeer(0x20100, "shop/web"), FlowPeer(0x20101, cluster="b")):
        kept.add(seen(source=source))
    assert {flow.source.labels for flow in run_sync(kept.page(ListFlows())).flows} == {
        LABELS[300],
        LABELS[0x20100],
        (OF_B,),
    }
    for workload, identity in (("shop/web", 300), ("b/shop/web", 0x20100)):
        assert [flow.source.identity for flow in run_sync(kept.page(ListFlows(workload=workload))).flows] == [identity]


def test_labels_of_remote_cluster_pod_cannot_fill_page_of_recorded_flows() -> None:
    labels = seen(source=FlowPeer(0x20102, "shop/web")).source.labels
    assert labels[:2] == ("k8s:app=web", OF_B)
    assert sum(map(len, labels)) <= LABEL_CHARACTERS
