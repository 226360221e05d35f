"""Random mixtures of all kinds of policy agree with a first-match model, in both forms."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from cilia.model.policy.engine.events import (
    EndpointsChanged,
    IdentityPut,
    ModeSet,
    PolicyPut,
    PolicyRemoved,
    ServiceChanged,
)
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.simulate.cluster import build_cluster
from laboratory.cluster_policies import KIND
from tests.bpf.agreement.draw import NAMESPACES, OUTSIDERS
from tests.bpf.agreement.features import ZONE, draw_mixture
from tests.property.tier_model import PORTS, Flow, Party, add_tiers
from tests.unit.model.policy.forms import BothForms, published


def draw_cluster(pick):
    description = add_tiers(pick, draw_mixture(pick))
    twin = replace(description.pods[2], name="twin", addresses=("10.2.0.99",))  # networks split this identity
    pods = (
        replace(pod, addresses=(*pod.addresses, f"fd00::{number}"))
        for number, pod in enumerate((*description.pods, twin))
    )
    return build_cluster(replace(description, pods=tuple(pods)))


def parties_of(world):
    peer, description = world.engine.peer, world.description
    for pod in description.pods:
        own = peer(world.pods[description.name_of(pod)])
        remote = tuple(each for other in description.pods if other.cluster == pod.cluster for each in other.addresses)
        yield Party(
            "pod",
            own,
            remote if pod.cluster else tuple(each[0] for each in own.prefixes),
            pod.labels,
            NAMESPACES[pod.namespace],
        )
        if pod.cluster:
            yield Party("pod", peer(world.find(f"pod of {pod.cluster}").identity), remote)
    for address in OUTSIDERS:
        for names in ((), *((name,) for name in ZONE)):
            yield Party("external", peer(world.find(address).identity), (address,), names=names)
    node, labels = world.find(description.nodes[0].name), {"kubernetes.io/os": "linux"}
    yield Party("node", peer(node.identity), (node.name,), labels)
    yield Party("host", peer(node.host), (node.name,), labels)


@pytest.mark.parametrize("seed", range(3))
def test_entries_give_the_verdicts_of_the_first_match_model(seed):
    pick, verdicts = Random(seed), Counter()
    for _ in range(6):
        world = draw_cluster(pick)
        engine, parties = world.engine, [*parties_of(world)]
        remote = [each.peer for each in parties if each.peer.cluster]
        unknown = {each.identity: world.find(f"pod of {each.cluster}").identity for each in remote}
        for subject in parties[:3]:
            state = engine.map_state(subject.peer.identity)
            lookups = {each: StateLookup(state, unknown.get, engine.map_state, ip_version=each) for each in (4, 6)}
            for other in parties:
                assert (
                    lookups[4].is_admin_resolver(other.peer.identity)
                    == Flow(world, subject, other, True, 17, 53).teaches_names()
                )
            for other in parties * 4:
                lookup = lookups[version := pick.choice((4, 6)) if other.kind == "pod" else 4]
                protocol, egress = pick.choice((6, 6, 6, 17, 132, 47)), other.kind == "host" or pick.random() < 0.7
                port = pick.choice((*PORTS, 82, *(each.port for each in other.peer.ports | subject.peer.ports)))
                query = pick.choice(tuple(ZONE)) if (egress, protocol, port, other.names) == (True, 17, 53, ()) else ""
                got = lookup.decide(other.peer.identity, egress=egress, protocol=protocol, port=port, names=other.names)
                if query:
                    got = lookup.decide_query(other.peer.identity, protocol=protocol, port=port, name=query)
                flow = Flow(world, subject, other, egress, protocol, port, query, version)
                assert got.allowed == flow.passes(), (flow, got)
                verdicts[got.allowed] += 1
    assert min(verdicts[True], verdicts[False]) > 100


@pytest.mark.parametrize("seed", range(2))
def test_both_forms_follow_changes_in_any_order_and_keep_no_trace_of_removed_tiers(seed):
    pick = Random(seed)
    loaded = draw_cluster(pick).engine
    tiered = [key for key in loaded.policies if key.startswith(KIND)]
    pods = map(loaded.peer, sorted(loaded.subjects))
    events = [
        ModeSet(loaded.mode, loaded.audit, loaded.home.peers),
        *(ServiceChanged(*each) for each in loaded.services.parts.items()),
        *(IdentityPut(*each) for each in loaded.labels.items()),
        *(EndpointsChanged(pod.identity, frozenset(str(each[0]) for each in pod.prefixes), pod.ports) for pod in pods),
        *(PolicyPut(policy) for key, policy in loaded.policies.items() if key not in tiered),
    ]
    engine, without_tiers = BothForms(loaded.options), type(loaded)(loaded.options)
    without_tiers.apply(events)
    events += (PolicyPut(loaded.policy(key)) for key in tiered)
    pick.shuffle(events)
    for part in range(3):
        engine.apply(events[part::3])
    assert published(engine) == published(loaded)
    engine.apply(map(PolicyRemoved, tiered))
    assert published(engine) == published(without_tiers)
