"""Tests the loadbalancer with real agents: an acknowledged change is programmed in their
kernels.
"""

from pathlib import Path

import pytest

from cilia.abi import maps
from cilia.kernel.datapath.descriptor import get_pinned
from cilia.kernel.datapath.maps import Map
from cilia.runtime.errors import Refused
from laboratory.balancing.site import Site
from laboratory.faults.etcd_backups import restore_snapshot, save_snapshot
from tests.cluster.balancing.flows import expect, open_flows
from tests.unit.loadbalancer.world import service, text_of

pytestmark = pytest.mark.cluster


def backends_in_kernels(site: Site) -> list[int]:
    counts = []
    for node in site.cluster.state.nodes:
        with Map(get_pinned(site.cluster.layout.pins / node.name / maps.BACKENDS.name), maps.BACKENDS) as pinned:
            counts.append(len(list(pinned.items())))
    return counts


def test_thousand_services_are_programmed_atomically_with_current_backend_pod(site: Site) -> None:
    names = [f"s{number}" for number in range(1000)]
    documents = [service(name, selector={"app": "many"}) for name in names]
    pod = site.add_backend("node2", "many", app="many")
    with pytest.raises(Refused, match="belongs to pod pool"):
        site.services.apply(text_of(*documents, service("thief", externalIPs=[pod.ipv4])))
    changed = site.services.apply(text_of(*documents))
    try:
        assert {each.action for each in changed.changes} == {"created"}
        assert backends_in_kernels(site) == [1000] * 3
        site.add_backend("node3", "more", app="many")
        assert site.services.wait().complete
        assert backends_in_kernels(site) == [2000] * 3
    finally:
        site.services.delete(*(each.key for each in changed.changes))
    assert backends_in_kernels(site) == [0] * 3


def test_service_traffic_stays_correct_when_etcd_restore_causes_service_id_reuse(site: Site, tmp_path: Path) -> None:
    kept = site.expose("kept", selector={"name": "web1"})
    save_snapshot(site.cluster, tmp_path / "backup")
    lost = site.expose("lost", selector={"name": "web2"})
    with open_flows(site.ways(kept)) as flows:
        before = [flow.ask() for flow in flows]
        restore_snapshot(site.cluster, tmp_path / "backup")
        assert site.services.wait().complete
        assert backends_in_kernels(site) == [4] * 3
        new = site.expose("new", selector={"name": "web3"})
        assert (new.id, new.cluster_ips) == (lost.id, lost.cluster_ips)
        expect(site.ways(new), "shop/web3")
        assert [flow.ask() for flow in flows] == before
