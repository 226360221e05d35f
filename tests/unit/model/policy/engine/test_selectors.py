"""Tests that the selector index agrees with brute-force matching after every change."""

from ipaddress import ip_network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import Identity
from cilia.contracts.labels import parse_labels
from cilia.model.policy.engine.pod_addresses import PodAddresses
from cilia.model.policy.engine.rules import EVERYTHING, Block, Operator, Requirement, Selector, cidr_label, parse_prefix
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import ContainerPort, Peer, Selection, make_peer, selects
from tests.property.examples import examples
from tests.property.test_policy import blocks, cidr_selectors, entities, label_selectors, labels

WEB, DB = Identity(256), Identity(257)


def wants(key: str, operator: Operator, *values: str, source: str = "k8s") -> Selector:
    return Selector((Requirement(source, key, operator, values),))


def pod(number: int, *texts: str, addresses: tuple[str, ...] = ()) -> Peer:
    return make_peer(Identity(number), parse_labels(texts), addresses=PodAddresses(addresses))


@pytest.mark.parametrize(
    ("selector", "texts", "selected"),
    [
        (EVERYTHING, [], True),
        (wants("app", Operator.IN, "web", "db"), ["k8s:app=db"], True),
        (wants("app", Operator.IN, "web"), ["k8s:app=db"], False),
        (wants("app", Operator.IN, "web"), [], False),
        (wants("app", Operator.NOT_IN, "web"), ["k8s:app=db"], True),
        (wants("app", Operator.NOT_IN, "web"), ["k8s:app=web"], False),
        (wants("app", Operator.NOT_IN, "web"), [], True),
        (wants("app", Operator.EXISTS), ["k8s:app="], True),
        (wants("app", Operator.EXISTS), ["k8s:tier=x"], False),
        (wants("app", Operator.ABSENT), ["k8s:tier=x"], True),
        (wants("app", Operator.ABSENT), ["k8s:app=web"], False),
        (wants("app", Operator.IN, "web", source="any"), ["container:app=web"], True),
        (wants("app", Operator.IN, "web"), ["container:app=web"], False),
        (wants("host", Operator.EXISTS, source="reserved"), ["reserved:host"], True),
        (wants("host", Operator.EXISTS, source="reserved"), ["k8s:host=x"], False),
    ],
)
def test_label_selector_requirement_matches_expected_labels(
    selector: Selector, texts: list[str], selected: bool
) -> None:
    assert selects(selector, pod(256, *texts)) is selected


def test_cidr_identity_has_labels_of_all_covering_cidrs() -> None:
    peer = make_peer(Identity(300), frozenset({cidr_label(parse_prefix("10.1.2.0/24"))}))
    covered = ("0.0.0.0/0", "10.0.0.0/8", "10.1.0.0/16", "10.1.2.0/24")
    assert all(selects(wants(text, Operator.EXISTS, source="cidr"), peer) for text in covered)
    others = ("10.1.2.0/25", "10.2.0.0/16", "::/0")
    assert not any(selects(wants(text, Operator.EXISTS, source="cidr"), peer) for text in others)


def test_prefix_inside_cidr_group_gets_group_label() -> None:
    named = {ip_network("10.0.0.0/8"): {("cidrgroup", "partner"): "yes"}}
    for text, value in (("10.1.2.0/24", "yes"), ("10.0.0.0/8", "yes"), ("192.0.2.0/24", None)):
        peer = make_peer(Identity(300), frozenset({cidr_label(parse_prefix(text))}), named=named)
        assert peer.labels.get(("cidrgroup", "partner")) == value


@pytest.mark.parametrize(
    ("addresses", "selected"),
    [
        (("10.1.2.3",), True),
        (("10.1.2.3", "10.9.9.9"), True),
        (("10.1.2.3", "10.2.0.1"), False),
        (("10.1.2.3", "192.0.2.1"), False),
        (("10.1.2.3", "2001:db8::1"), True),
        (("2001:db8::1",), False),
        ((), False),
    ],
)
def test_ip_block_matches_pod_only_if_all_same_family_ips_are_inside(
    addresses: tuple[str, ...], selected: bool
) -> None:
    block = Selector(block=Block(parse_prefix("10.0.0.0/8"), (parse_prefix("10.2.0.0/16"),)))
    assert selects(block, pod(256, "k8s:app=web", addresses=addresses)) is selected


def test_label_selector_matches_are_updated_when_identities_change() -> None:
    index = SelectorIndex()
    web = index.use(wants("app", Operator.IN, "web"))
    index.put(pod(WEB, "k8s:app=web"))
    index.put(pod(DB, "k8s:app=db"))
    assert web.members == {WEB}
    index.put(pod(DB, "k8s:app=web"))
    index.put(pod(WEB, "k8s:app=other"))
    assert (web.members, index.selecting(DB), index.selecting(WEB)) == ({DB}, {web}, set())
    index.remove(DB)
    index.remove(Identity(999))
    assert (web.members, index.peer(DB)) == (set(), None)


def test_label_selector_is_shared_and_reference_counted() -> None:
    index = SelectorIndex()
    index.put(pod(WEB, "k8s:app=web"))
    one, other = index.use(wants("app", Operator.EXISTS)), index.use(wants("app", Operator.EXISTS))
    assert one is other
    index.release(one)
    assert index.selecting(WEB) == {one}
    index.release(one)
    assert index.selecting(WEB) == set()
    assert index.use(wants("app", Operator.EXISTS)) is not one


def test_policy_peer_built_for_selector_matching_keeps_named_ports() -> None:
    ports = frozenset({ContainerPort("http", 6, 8080)})
    assert make_peer(WEB, frozenset(), ports=ports).ports == ports


addresses = st.lists(st.sampled_from(["10.1.2.3", "10.9.9.9", "192.0.2.7", "2001:db8::7"]), max_size=3).map(tuple)
selectors = st.one_of(label_selectors, cidr_selectors, blocks, entities)
outside = st.sampled_from(["10.1.2.0/24", "10.0.0.0/8", "192.0.2.0/24"])
peers = st.one_of(
    st.builds(
        lambda number, texts, addresses: pod(number, *texts, addresses=addresses),
        st.integers(256, 259),
        labels,
        addresses,
    ),
    st.builds(
        lambda number, text: make_peer(Identity(number), frozenset({cidr_label(parse_prefix(text))})),
        st.integers(300, 302),
        outside,
    ),
)
steps = st.one_of(
    st.tuples(st.just("put"), peers),
    st.tuples(st.just("readdress"), addresses),
    st.tuples(st.just("remove"), st.sampled_from([256, 257, 300, 301])),
    st.tuples(st.just("use"), selectors),
    st.tuples(st.just("disuse"), st.integers(0, 5)),
)


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(steps, max_size=25))
def test_label_selector_index_matches_brute_force(history: list[tuple[str, object]]) -> None:
    index, known = SelectorIndex(), dict[Identity, Peer]()
    used: list[Selection] = []
    for step, what in history:
        match step, what:
            case "put", Peer():
                known[what.identity] = what
                index.put(what)
            case "readdress", tuple() if Identity(256) in known:
                held = known[Identity(256)].prefixes
                assert isinstance(held, PodAddresses)
                outermost, was = held.outermost, set(index.selecting(Identity(256)))
                held.exchange(what, [str(each.network_address) for each in held])
                changed = index.readdress(Identity(256), outermost=held.outermost != outermost)
                assert changed == was ^ index.selecting(Identity(256))
            case "remove", int():
                known.pop(Identity(what), None)
                index.remove(Identity(what))
            case "use", Selector():
                used.append(index.use(what))
            case "disuse", int() if used:
                index.release(used.pop(what % len(used)))
        for selection in used:
            assert selection.members == {each for each, peer in known.items() if selects(selection.selector, peer)}
        for identity in known:
            assert index.selecting(identity) == {each for each in used if identity in each.members}
