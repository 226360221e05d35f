"""Tests which flow outcomes the chaos model accepts while a change or a fault is in progress."""

from typing import cast

import pytest

from cilia.cli.localcluster.pod import Pod
from tests.chaos.world import STEADY_GROUP, Client, Role, Rule, World

ALLOWED, DENIED, EITHER = (True, False), (False, True), (True, True)


class Server:
    node = "node1"


@pytest.fixture
def client() -> Client:
    found = Client(1, 0, node="node2")
    found.role.enforce(Role.FRIEND)
    return found


@pytest.fixture
def world(client: Client) -> World:
    return World({1: cast(Pod, Server())}, (client,))


def outlook(world: World) -> tuple[bool, bool]:
    found = world.outlook(world.clients[0], world.now(world.clients[0]))
    return found.may_pass, found.may_fail


def test_chaos_model_accepts_old_or_new_rule_until_change_is_acknowledged(world: World) -> None:
    assert outlook(world) == ALLOWED
    world.rules[1].ask(Rule.FOES)
    assert outlook(world) == EITHER
    world.rules[1].accept(Rule.FOES)
    assert outlook(world) == EITHER, "not everywhere yet"
    world.rules[1].enforce(Rule.FOES)
    assert outlook(world) == DENIED


def test_chaos_model_treats_unacknowledged_policy_change_as_possibly_applied(world: World) -> None:
    rule = world.rules[1]
    rule.ask(Rule.FOES)
    assert rule.stored == {Rule.ALL, Rule.FOES}
    rule.ask(Rule.FRIENDS)
    rule.enforce(Rule.FRIENDS)
    assert rule.stored == {Rule.FRIENDS}
    assert outlook(world) == ALLOWED


def test_chaos_model_forbids_packet_denied_by_both_old_and_new_rule(world: World, client: Client) -> None:
    client.role.enforce(Role.FOE)
    world.rules[1].enforce(Rule.FRIENDS)
    began = world.now(client)
    world.rules[1].ask(Rule.ALL_BUT_FOES)
    assert world.outlook(client, began) == DENIED
    world.rules[1].ask(Rule.FOES)
    world.rules[1].enforce(Rule.FRIENDS)
    assert world.outlook(client, began) == EITHER, "it was allowed for a moment"


def test_chaos_model_expects_denied_client_blocked_before_its_identity_propagates(world: World, client: Client) -> None:
    world.rules[1].enforce(Rule.ALL_BUT_FOES)
    client.role.enforce(Role.FOE, Role.UNKNOWN)
    assert outlook(world) == DENIED


def test_chaos_model_etcd_restore_reverts_only_to_rule_in_backup() -> None:
    world = World(dict.fromkeys((STEADY_GROUP, 1), cast(Pod, Server())), ())
    world.rules[1].enforce(Rule.FRIENDS)
    world.restore({1: {Rule.FOES}})
    assert [each.in_force for each in world.rules.values()] == [{Rule.FRIENDS}, {Rule.FRIENDS, Rule.FOES}]


def test_chaos_model_grants_no_extra_access_while_identity_propagates(world: World, client: Client) -> None:
    world.rules[1].enforce(Rule.FRIENDS)
    client.role.enforce(Role.FRIEND, Role.UNKNOWN)
    assert outlook(world) == EITHER
    client.role.enforce(Role.FOE, Role.UNKNOWN)
    assert outlook(world) == DENIED


def test_chaos_model_tolerates_packet_loss_but_no_policy_bypass_in_partition(world: World) -> None:
    world.part("node2", "node1")
    assert outlook(world) == EITHER
    world.rejoin("node1", "node2")
    assert outlook(world) == EITHER
    world.hear("node1", "node2")
    assert outlook(world) == ALLOWED
    world.rules[1].enforce(Rule.FOES)
    world.part("node1", "node2")
    assert outlook(world) == DENIED


def test_chaos_model_lets_removed_node_keep_its_old_policy(world: World) -> None:
    world.acknowledge(1, Rule.FOES)
    world.remove("node1")
    assert outlook(world) == DENIED
    world.rules[1].ask(Rule.FRIENDS)
    world.acknowledge(1, Rule.FRIENDS)
    assert world.rules[1].in_force == {Rule.FOES, Rule.FRIENDS}
