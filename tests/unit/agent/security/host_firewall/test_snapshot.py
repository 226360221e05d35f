"""Tests that a snapshot does not depend on identities, and is stored and loaded intact."""

from msgspec.structs import replace

from cilia.abi.enums import IpcacheFlag, PolicyPrecedence
from cilia.contracts.host_policy import HOST_VERSIONS
from cilia.contracts.identities import PREFIX_SCOPE, Reserved
from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, PolicyEntry, PolicyKey
from services.agent.base.address import prefix
from services.agent.config import Config
from services.agent.network.ipcache.desired import WORLD_LOCATIONS
from services.agent.network.ipcache.location import Location
from services.agent.security.host_firewall.guards import Surroundings
from services.agent.security.host_firewall.probation import Probation
from services.agent.security.host_firewall.saved import Saved, read_saved, saved_file, write_saved
from services.agent.security.host_firewall.snapshot import SNAPSHOT_SUBJECT, take_snapshot
from tests.unit.agent.loops import running, until
from tests.unit.agent.security.policy.test_reconciler import Agent, port

ALLOW, DENY = PolicyEntry(False, PolicyPrecedence.ALLOW.value), PolicyEntry(True, PolicyPrecedence.DENY.value)
VERSION, ONE, TWO = HOST_VERSIONS[0], PREFIX_SCOPE + 7, PREFIX_SCOPE + 8


def take(entries, places=(), previous=None):
    ipcache = {**WORLD_LOCATIONS, **{prefix(cidr): Location(identity) for cidr, identity in places}}
    return take_snapshot(VERSION, entries, ipcache, previous)


def test_snapshot_ignores_numbering_pods_own_addresses_and_cidrs_of_other_policies():
    before = take({port(22, ONE): ALLOW}, [("192.0.2.0/24", ONE)])
    members = {PolicyKey(False, each, 0, 0, 0): replace(ALLOW, peer_set=FIRST_PEER_SET) for each in (TWO, 300)}
    places = [("192.0.2.0/24", TWO), ("198.18.0.0/16", ONE), ("10.0.0.5/32", 300), ("192.0.2.1/32", Reserved.HOST)]
    assert take({port(22, FIRST_PEER_SET): ALLOW, **members}, places) == before
    assert dict(before.entries) == {port(22, before.peers["192.0.2.0/24"]): ALLOW}


def test_denial_of_one_pod_applies_to_all_pods_and_outlasts_that_pod():
    everyone = {port(22, EVERY_POD): ALLOW, port(8080, EVERY_POD): ALLOW}
    low_ports = PolicyKey(False, 300, 6, 0, 6)
    snapshot = take(everyone | {low_ports: DENY})
    of_pods = {key: entry for key, entry in snapshot.entries if key.identity == Reserved.POD}
    assert of_pods == {port(8080, Reserved.POD): ALLOW, replace(low_ports, identity=Reserved.POD): DENY}
    assert take(everyone, previous=snapshot) == snapshot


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
