"""Addresses and ports of the pods of an identity, counted as pods come, change and go."""

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.tables import Endpoint, EndpointKey
from cilia.model.policy.engine.events import EndpointsChanged
from cilia.model.policy.engine.probes import UNREPORTED
from cilia.model.policy.engine.selectors import ContainerPort
from cilia.model.policy.stored.identity_endpoints import EndpointEvent, IdentityEndpoints
from tests.property.examples import examples

WEB = Identity(300)
NODE = NodeName("n1")
HTTP, SQL = ("http", "tcp", 8080), ("sql", "TCP", 5432)


def put(
    number: int, *ports: tuple[str, str, int], of: Identity = WEB, ipv6: str = "", probes: tuple[int, ...] | None = ()
) -> EndpointEvent:
    key = EndpointKey(NODE, EndpointId(number))
    row = Endpoint(NODE, key.id, of, f"10.0.0.{number}", ipv6, "shop", f"web{number}", ports, probe_ports=probes)
    return EndpointEvent(key, row)


def gone(number: int) -> EndpointEvent:
    return EndpointEvent(EndpointKey(NODE, EndpointId(number)), None)


def changed(
    *added: str, removed: tuple[str, ...] = (), of: Identity = WEB, ports: tuple[tuple[str, int], ...] = ()
) -> EndpointsChanged:
    named = frozenset(ContainerPort(name, 6, port) for name, port in ports)
    return EndpointsChanged(of, frozenset(added), named, frozenset(removed))


def test_endpoint_index_collects_pod_ips_and_named_ports_per_identity() -> None:
    held = IdentityEndpoints()
    assert [*held.take([put(1, HTTP, ipv6="fd00::1")])] == [changed("10.0.0.1", "fd00::1", ports=(("http", 8080),))]
    assert [*held.take([put(2, HTTP, SQL)])] == [changed("10.0.0.2", ports=(("http", 8080), ("sql", 5432)))]


def test_identity_keeps_named_port_until_last_pod_with_it_is_deleted() -> None:
    held = IdentityEndpoints()
    list(held.take([put(1, HTTP), put(2, HTTP, HTTP)]))
    assert [*held.take([gone(1)])] == [changed(removed=("10.0.0.1",), ports=(("http", 8080),))]
    assert [*held.take([put(2)])] == [changed()]
    assert [*held.take([gone(2), gone(3)])] == [changed(removed=("10.0.0.2",))]
    assert [*held.take([gone(2)])] == []


def test_pod_identity_change_updates_endpoint_index_of_old_and_new_identity() -> None:
    held, db = IdentityEndpoints(), Identity(301)
    list(held.take([put(1, HTTP)]))
    assert [*held.take([put(1, HTTP, of=db)])] == [
        changed(removed=("10.0.0.1",)),
        changed("10.0.0.1", of=db, ports=(("http", 8080),)),
    ]


def test_named_ports_of_unsupported_protocols_are_ignored() -> None:
    assert [*IdentityEndpoints().take([put(1, ("odd", "carp", 1))])] == [changed("10.0.0.1")]


def test_policy_endpoint_index_is_empty_after_restart() -> None:
    held = IdentityEndpoints()
    list(held.take([put(1), put(2, of=Identity(301))]))
    assert [row.id for row in held.search("shop")] == [1, 2]
    held.clear()
    assert list(held.search("shop")) == []
    assert [*held.take([gone(1)])] == []


def test_identity_keeps_ip_until_last_endpoint_with_that_ip_is_deleted() -> None:
    held, twin = IdentityEndpoints(), EndpointKey(NodeName("n2"), EndpointId(1))
    assert [*held.take([put(1), EndpointEvent(twin, put(1).row)])] == [changed("10.0.0.1")]
    assert [*held.take([gone(1)])] == [changed()]
    assert [*held.take([EndpointEvent(twin, None)])] == [changed(removed=("10.0.0.1",))]


def test_endpoints_are_found_by_node_and_by_address() -> None:
    held, events = IdentityEndpoints(), [put(1, HTTP), put(11, ipv6="fd00::1")]
    list(held.take(events))
    assert [*held.search(NODE)] == [each.row for each in events]
    assert [*held.search("10.0.0.1")] == [events[0].row]
    assert [*held.search("fd00::1")] == [events[1].row]


ports = st.lists(st.sampled_from([HTTP, SQL, ("odd", "carp", 1)]), max_size=3)
events = st.one_of(
    st.builds(
        lambda number, of, ports: put(number, *ports, of=Identity(of)), st.integers(1, 4), st.integers(300, 301), ports
    ),
    st.integers(1, 4).map(gone),
)


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(st.lists(events, max_size=3), max_size=10))
def test_replaying_endpoint_index_changes_reproduces_its_current_state(history: list[list[EndpointEvent]]) -> None:
    held, addresses = IdentityEndpoints(), dict[Identity, frozenset[str]]()
    names, rows = dict[Identity, set[str]](), dict[EndpointKey, Endpoint]()
    for batch in history:
        for each in held.take(batch):
            before = addresses.get(each.identity, frozenset())
            assert each.removed <= before
            assert each.added.isdisjoint(before)
            addresses[each.identity] = before - each.removed | each.added
            names[each.identity] = {port.name for port in each.ports}
        for event in batch:
            rows.pop(event.key, None)
            if event.row is not None:
                rows[event.key] = event.row
        for identity, found in addresses.items():
            mine = [row for row in rows.values() if row.identity == identity]
            assert found == {row.ipv4 for row in mine}
            assert names[identity] == {name for row in mine for name, _, _ in row.named_ports} - {"odd"}


def test_identity_has_the_probes_of_all_its_pods_and_unreported_ones_until_each_pod_reports() -> None:
    held = IdentityEndpoints()
    for event, probes in (
        (put(1, probes=(80, 81)), {80, 81}),
        (put(2, probes=None), {80, 81, UNREPORTED}),
        (put(2, probes=(80,)), {80, 81}),
        (gone(1), {80}),
    ):
        assert [each.probes for each in held.take([event])] == [probes]
