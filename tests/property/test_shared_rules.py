"""The layers of the shared form combine into the rows of the flat form, after any history."""

from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE, parse_labels, workload
from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.networks import ISOLATION, NETWORK_PREFIX, Isolation
from cilia.model.policy.engine import peer_classes, selector_index, shards
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import EndpointsChanged, Event, IdentityPut, PolicyPut
from cilia.model.policy.engine.rules import (
    EVERYTHING,
    Authentication,
    NamedPort,
    Operator,
    Policy,
    PortRange,
    Requirement,
    Rule,
    Selector,
    Spec,
    split_named_ports,
)
from cilia.model.policy.engine.selectors import ContainerPort
from tests.property import test_policy as base
from tests.property.examples import examples
from tests.unit.model.policy.forms import BothForms, published

HTTP = frozenset({ContainerPort("http", 6, 80)})
POPULATION: list[Event] = [
    *base.CONNECTED,
    *(IdentityPut(Identity(256 + at), workload(name, {"app": "abc"[at % 3]})) for at, name in enumerate("aabb")),
    *(base.remote_identity(pod, frozenset({f"k8s:app={'ab'[pod % 2]}"}), HTTP) for pod in base.REMOTE_PODS),
    EndpointsChanged(Identity(256), frozenset({"10.1.2.3"}), HTTP, probes=frozenset({80})),
]
IN_NAMESPACE = Selector((Requirement("k8s", NAMESPACE, Operator.IN, ("a",)),))

patterns = st.sampled_from([("a.test",), ("*.test", "b.test")])
authentications = st.sampled_from([Authentication.DISABLED, Authentication.DISABLED, Authentication.REQUIRED])
layer7 = st.builds(Layer7Rule, server_names=patterns)
tcp = st.lists(
    st.sampled_from([PortRange(6, 80, 80), PortRange(6, 79, 83), NamedPort(6, "http")]), min_size=1, max_size=2
).map(tuple)
yes, no = st.just(True), st.just(False)
rules = st.one_of(
    base.rules,
    st.builds(Rule, st.booleans(), no, base.peers, base.ports, authentication=authentications),
    st.builds(
        Rule,
        st.booleans(),
        yes,
        base.peers,
        st.none(),
        authentication=st.sampled_from([Authentication.DISABLED, Authentication.ALWAYS_FAIL]),
    ),
    st.builds(Rule, st.booleans(), no, st.tuples(base.cluster_selectors), base.ports),
    st.builds(Rule, st.booleans(), no, base.peers, tcp, layer7=layer7, authentication=authentications),
    st.builds(Rule, yes, no, base.peers, st.just((PortRange(6, 80, 80), PortRange(17, 53, 53))), dns=patterns),
    st.builds(Rule, yes, no, st.just(()), tcp, fqdns=patterns, layer7=st.none() | layer7),
)
rule_lists = st.lists(rules, min_size=1, max_size=4).map(lambda some: sum(map(split_named_ports, some), ()))


def policies(subjects: st.SearchStrategy[Selector], name: str) -> st.SearchStrategy[Event]:
    specs = st.builds(Spec, subjects, rule_lists, st.booleans(), st.booleans(), st.sampled_from([False, False, True]))
    return specs.map(lambda spec: PolicyPut(Policy(f"CiliumNetworkPolicy/x/{name}", (spec,))))


layers = policies(st.just(EVERYTHING), "p"), policies(st.just(IN_NAMESPACE), "q"), policies(base.label_selectors, "r")
networks = st.sampled_from(Isolation).map(
    lambda each: parse_labels([f"{ISOLATION}={each.value}", f"{NETWORK_PREFIX}a"])
)
events = st.one_of(base.events, *layers, st.builds(IdentityPut, base.pods, networks))


@settings(max_examples=examples(20), deadline=None)
@given(
    st.tuples(*layers),
    st.lists(st.lists(events, min_size=1, max_size=3), max_size=6),
    *(st.booleans() for _ in range(3)),
)
def test_layers_combine_into_the_flat_rows_and_do_not_depend_on_history(
    first: tuple[Event, ...], history: list[list[Event]], admit_host: bool, probes_pass: bool, beside_cilium: bool
) -> None:
    options = replace(base.OURS, admit_host=admit_host, probes_pass=probes_pass, beside_cilium=beside_cilium)
    with patch.object(shards, "MIN_SHARED_SUBJECTS", 2), patch.object(peer_classes, "MAX_COPIED_MEMBERS", 6):
        both, fresh, world = BothForms(options), Engine(options), base.World()
        both.apply([])
        for batch, later in zip((POPULATION, first, *history), (first, *history, ()), strict=True):
            with both.twin.keeping_unused() if len(batch) % 2 else nullcontext():
                both.twin.prepare([each for each in later if isinstance(each, PolicyPut)])
                both.apply(batch)
            for event in batch:
                world.take(event)
        with patch.object(selector_index, "MIN_BULK_CANDIDATES", 0):
            fresh.load(sorted(world.events(), key=lambda each: isinstance(each, PolicyPut)))
        fresh.set_shared(True)
        assert published(fresh) == published(both.twin)
        both.twin.set_shared(False)
        assert published(both.twin) == published(both)
