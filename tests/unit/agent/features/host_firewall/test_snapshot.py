"""Tests that a snapshot does not depend on identities, and is stored and loaded intact."""

import pytest
from msgspec.structs import replace

from cilia.abi.enums import HostConstant, IpcacheFlag, PolicyPrecedence
from cilia.contracts.host_policy import HOST_VERSIONS
from cilia.contracts.identities import PREFIX_SCOPE, Reserved
from cilia.contracts.labels import parse_labels
from cilia.contracts.tables import FIRST_PEER_SET, PolicyEntry, PolicyKey
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import HostVersionPut, IdentityPut
from cilia.model.policy.engine.hosts import host_policies_of
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.language.parse import parse_policies
from services.agent.base.address import prefix
from services.agent.base.config import Config
from services.agent.core.ipcache.desired import WORLD_LOCATIONS
from services.agent.core.ipcache.location import Location
from services.agent.features.host_firewall.guards import Surroundings
from services.agent.features.host_firewall.probation import Probation
from services.agent.features.host_firewall.saved import Saved, read_saved, saved_file, write_saved
from services.agent.features.host_firewall.snapshot import SNAPSHOT_SUBJECT, take_snapshot
from tests.unit.agent.core.policy.test_reconciler import Agent, port
from tests.unit.agent.loops import running, until
from tests.unit.model.policy.host_rules import host_policy, on_port

ALLOW = PolicyEntry(False, PolicyPrecedence.ALLOW.value)
BAD_POD = IdentityPut(300, parse_labels(["k8s:app=bad", "k8s:io.kubernetes.pod.namespace=shop"]))
VERSION, ONE, TWO = HOST_VERSIONS[0], PREFIX_SCOPE + 7, PREFIX_SCOPE + 8


def take(entries, places=()):
    ipcache = {**WORLD_LOCATIONS, **{prefix(cidr): Location(identity) for cidr, identity in places}}
    return take_snapshot(VERSION, entries, ipcache)


def test_snapshot_ignores_numbering_pods_own_addresses_and_cidrs_of_other_policies():
    before = take({port(22, ONE): ALLOW}, [("192.0.2.0/24", ONE)])
    members = {PolicyKey(False, each, 0, 0, 0): replace(ALLOW, peer_set=FIRST_PEER_SET) for each in (TWO, 300)}
    places = [("192.0.2.0/24", TWO), ("198.18.0.0/16", ONE), ("10.0.0.5/32", 300), ("192.0.2.1/32", Reserved.HOST)]
    assert take({port(22, FIRST_PEER_SET): ALLOW, **members}, places) == before
    assert dict(before.entries) == {port(22, before.peers["192.0.2.0/24"]): ALLOW}


def snapshot_for(*pods, audit=False, **spec):
    """Return the snapshot of a host policy in a cluster with some pods."""
    engine, (parsed,) = Engine(), parse_policies(host_policy("a", **spec))
    engine.apply([*pods, HostVersionPut(VERSION, host_policies_of([parsed.policy], {}), audit)])
    return take(engine.rows(VERSION))


def open_ports(snapshot, peer, egress=False):
    lookup = StateLookup(dict(snapshot.entries))
    return [each for each in (22, 80) if lookup.decide(peer, egress=egress, protocol=6, port=each).allowed]


@pytest.mark.parametrize("allowed", [{"fromEntities": ["all"]}, {"fromEntities": ["cluster"]}])
@pytest.mark.parametrize(
    "denied", [{"fromEndpoints": [{"matchLabels": {"app": "bad"}}]}, {"fromEntities": ["ingress"]}]
)
def test_denial_by_label_applies_to_all_pods_even_if_it_has_never_matched_one(allowed, denied):
    rules = {"ingress": [allowed], "ingressDeny": [on_port(22, **denied)]}
    snapshot = snapshot_for(**rules)
    assert open_ports(snapshot, Reserved.POD) == [80]
    assert 22 not in open_ports(snapshot, HostConstant.SNAPSHOT_REMOTE_POD)
    assert open_ports(snapshot, Reserved.REMOTE_NODE) == [22, 80]
    assert snapshot_for(BAD_POD, **rules) == snapshot


def test_denial_of_a_named_port_closes_its_protocol_towards_pods():
    snapshot = snapshot_for(egress=[{"toEntities": ["all"]}], egressDeny=[on_port("admin", toEndpoints=[{}])])
    assert open_ports(snapshot, Reserved.POD, egress=True) == []


@pytest.mark.parametrize(
    ("denied", "audit"),
    [
        ({"fromEntities": ["world", "remote-node"]}, False),
        ({"fromCIDR": ["192.0.2.0/24"]}, False),
        ({"fromNodes": [{"matchLabels": {"role": "edge"}}]}, False),
        ({"fromEndpoints": [{"matchLabels": {"app": "bad"}}]}, True),
    ],
)
def test_audited_denial_and_denial_of_other_peers_leave_pods_alone(denied, audit):
    snapshot = snapshot_for(audit=audit, ingress=[{"fromEndpoints": [{}]}], ingressDeny=[denied])
    assert open_ports(snapshot, Reserved.POD) == [22, 80]


def test_address_that_is_blocked_for_pods_keeps_the_rules_of_its_cidr():
    blocked = {prefix("192.0.2.9/32"): Location(0, flags=IpcacheFlag.BARRED).hiding(ONE)}
    snapshot = take_snapshot(VERSION, {port(22, ONE): ALLOW}, blocked)
    assert dict(snapshot.entries) == {port(22, snapshot.peers["192.0.2.9/32"]): ALLOW}


def test_altered_snapshot_is_not_enforced(tmp_path):
    config = Config(node="node1", ipv4="192.0.2.1", state_directory=str(tmp_path))
    saved = Saved(Probation(VERSION), Surroundings(), take({port(22, ONE): ALLOW}, [("192.0.2.0/24", ONE)]))
    write_saved(config, saved)
    assert read_saved(config) == saved
    saved_file(config).write_text(saved_file(config).read_text().replace("192.0.2.0", "192.0.3.0"))
    assert read_saved(config) == Saved(Probation(), Surroundings())


async def test_pinned_snapshot_inherits_no_verdicts_and_frees_its_slot():
    agent, entries = Agent(), {port(22, ONE): ALLOW}
    async with running(*agent.loops):
        assert agent.reconciler.pin(SNAPSHOT_SUBJECT, entries)
        agent.reconciler.inherit_verdicts({TWO: ONE})
        assert agent.in_force(SNAPSHOT_SUBJECT) == entries
        agent.reconciler.unpin(SNAPSHOT_SUBJECT)
        await until(lambda: not agent.reconciler.slots_in_use)
    assert agent.reconciler.entries == 0
