import msgspec
import pytest

from cilia.contracts.agent import EndpointReference
from cilia.contracts.ids import EndpointId, Identity
from services.agent.base.address import ip_to_int
from services.agent.base.errors import NameTaken, NoEndpointId, UnknownEndpoint
from services.agent.core.endpoint.store import LAST_ID, Endpoints, Pod


def pod(number: int, name: str = "web", identity: int = 300) -> Pod:
    return Pod(
        id=EndpointId(number),
        namespace="default",
        name=name,
        netns=f"/run/netns/{name}",
        interface="eth0",
        host_interface=f"lxc{number}",
        mac="02:00:00:00:00:01",
        ipv4="10.1.0.2",
        gateway="10.1.0.1",
        labels=("k8s:app=web",),
        identity=Identity(identity),
    )


def test_endpoint_store_finds_pod_by_id_and_by_name() -> None:
    endpoints = Endpoints([pod(7)])
    assert endpoints.find(EndpointReference(id=EndpointId(7))) == pod(7)
    assert endpoints.find(EndpointReference(namespace="default", name="web")) == pod(7)


def test_unknown_pod_error_includes_name() -> None:
    with pytest.raises(UnknownEndpoint, match="name 'default/db'"):
        Endpoints().find(EndpointReference(namespace="default", name="db"))


def test_endpoint_store_rejects_duplicate_pod_name() -> None:
    endpoints = Endpoints([pod(7)])
    with pytest.raises(NameTaken, match="default/web"):
        endpoints.put(pod(8))


def test_pod_name_shared_by_two_containers_resolves_to_the_remaining_one() -> None:
    old = msgspec.structs.replace(pod(8), attachment="cilia/old/eth0")
    new = msgspec.structs.replace(pod(7), attachment="cilia/new/eth0")
    endpoints = Endpoints([old, new])
    by_name = EndpointReference(namespace="default", name="web")
    assert endpoints.find(EndpointReference(attachment="cilia/old/eth0")) == old
    assert endpoints.find(by_name) == old
    endpoints.put(msgspec.structs.replace(old, disconnecting=True))
    assert endpoints.find(by_name) == new
    endpoints.remove(old.id)
    with pytest.raises(UnknownEndpoint, match="attachment 'cilia/old/eth0'"):
        endpoints.find(EndpointReference(attachment="cilia/old/eth0"))


def test_freed_endpoint_id_is_not_reused_immediately() -> None:
    endpoints = Endpoints([pod(7)])
    endpoints.remove(EndpointId(7))
    assert endpoints.next_id() == 8


def test_endpoint_ids_continue_after_saved_last_id() -> None:
    assert Endpoints([pod(7)], last_id=300).next_id() == 301


def test_endpoint_ids_wrap_around_and_skip_used_ids() -> None:
    endpoints = Endpoints([pod(LAST_ID), pod(1, "db")])
    assert endpoints.next_id() == 2


def test_endpoint_id_exhaustion_raises_error() -> None:
    endpoints = Endpoints(pod(number, f"p{number}") for number in range(1, LAST_ID + 1))
    with pytest.raises(NoEndpointId):
        endpoints.next_id()


def test_endpoint_store_lists_identities_of_its_pods() -> None:
    endpoints = Endpoints([pod(1), pod(2, "db", 301), pod(3, "new", 0)])
    assert endpoints.identities() == {300, 301}


def test_pod_exposes_address_and_gateway_per_family() -> None:
    dual = msgspec.structs.replace(pod(7), ipv6="fd00:1::2", gateway_ipv6="fd00:1::1")
    assert pod(7).gateways == (("10.1.0.2", "10.1.0.1"),)
    assert dual.gateways == (("10.1.0.2", "10.1.0.1"), ("fd00:1::2", "fd00:1::1"))
    assert dual.address_ints == (ip_to_int("10.1.0.2"), ip_to_int("fd00:1::2"))
