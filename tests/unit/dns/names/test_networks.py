"""The resolver shows a container the names of its own Docker networks."""

import pytest
from dns.rcode import NXDOMAIN, REFUSED

from cilia.contracts.networks import JoinedNetwork, NetworkMembership
from cilia.contracts.pod_names import PodNames
from cilia.model.dns.views import View, client_name
from services.agent.features.names.records import pod_records

WEB, API, DB, OTHER = (f"127.77.0.{number}" for number in (10, 11, 12, 13))


@pytest.fixture(autouse=True)
async def containers(rig):
    front = JoinedNetwork("shop_front")
    for name, address, project, networks in (
        ("web", WEB, "shop", (front,)),
        ("api", API, "shop", (front, JoinedNetwork("shop_back", ("inner",), is_internal=True))),
        ("db", DB, "shop", (JoinedNetwork("shop_back", is_internal=True),)),
        ("web", OTHER, "blog", (JoinedNetwork("shop.svc"),)),
    ):
        membership = NetworkMembership(networks, project, is_segmented=project == "shop")
        records = pod_records(PodNames(project, (name,), (address,), membership), "cluster.local")
        await rig.put(address, [*records, View.of(membership).record(client_name(address))])


@pytest.mark.parametrize("over", ["udp", "tcp"])
async def test_container_names_resolve_only_for_clients_that_their_networks_admit(rig, over):
    for name, address, clients in (
        ("web.shop.pod.cluster.local", WEB, (WEB, API, OTHER)),
        ("db.shop.pod.cluster.local", DB, (API, DB)),
        ("inner.shop.pod.cluster.local", API, (API, DB, OTHER)),
        ("api.shop_front.cluster.local", API, (WEB, API)),
        ("inner.shop_back", API, (API, DB)),
        ("web.blog.pod.cluster.local", OTHER, (WEB, API, OTHER)),
        ("web.shop.svc.cluster.local", "10.96.0.1", (WEB, API, DB, OTHER)),
    ):
        for client in (WEB, API, DB, OTHER):
            assert await rig.values(name, source=client, over=over) == [address] * (client in clients), (name, client)


async def test_hidden_names_and_external_names_of_internal_container_do_not_exist(rig):
    assert (await rig.ask("db.shop.pod.cluster.local", source=WEB)).rcode() == NXDOMAIN
    assert (await rig.ask("12.0.77.127.in-addr.arpa", "PTR", source=WEB)).rcode() == NXDOMAIN
    assert (await rig.ask("example.com", source=DB)).rcode() == NXDOMAIN
    assert (await rig.ask("example.com", source=API)).rcode() == REFUSED  # there is no upstream server


async def test_container_with_address_on_each_network_resolves_to_that_of_shared_network(rig):
    networks = JoinedNetwork("shop_front"), JoinedNetwork("shop_back", is_internal=True)
    for network, address in zip(networks, ("10.1.0.1", "10.1.0.2"), strict=True):
        membership = NetworkMembership(networks, "shop", is_segmented=True, attached=network.name)
        await rig.put(address, pod_records(PodNames("shop", ("job",), (address,), membership), "cluster.local"))
    found = [await rig.values("job.shop.pod.cluster.local", source=each) for each in (WEB, DB)]
    assert found == [["10.1.0.1"], ["10.1.0.2"]]
