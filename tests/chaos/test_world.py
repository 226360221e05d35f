"""Tests which flow outcomes the chaos model accepts while a change or a fault is in progress."""

from typing import cast

import pytest

from cilia.localcluster.pod import Pod
from tests.chaos.world import Client, Role, Rule, World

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
    found = world.outlook(world.clients[0])
    return found.may_pass, found.may_fail


def test_a_rule_is_in_force_where_that_was_said_and_before_either_may_be(world: World) -> None:
    assert outlook(world) == ALLOWED
    world.rules[1].ask(Rule.FOES)
    assert outlook(world) == EITHER
    world.rules[1].accept(Rule.FOES)
    assert outlook(world) == EITHER, "not everywhere yet"
    world.rules[1].enforce(Rule.FOES)
    assert outlook(world) == DENIED


def test_a_request_without_an_answer_may_be_carried_out_until_another_is_accepted(world: World) -> None:
    rule = world.rules[1]
    rule.ask(Rule.FOES)
    assert rule.stored == {Rule.ALL, Rule.FOES}
    rule.ask(Rule.FRIENDS)
    rule.enforce(Rule.FRIENDS)
    assert rule.stored == {Rule.FRIENDS}
    assert outlook(world) == ALLOWED


def test_a_change_to_the_same_verdict_leaves_it_certain_but_ends_attempts_that_it_overlaps(world: World) -> None:
    before = world.outlook(world.clients[0])
    world.rules[1].ask(Rule.FRIENDS)
    assert outlook(world) == ALLOWED
    assert world.outlook(world.clients[0]) != before


def test_an_identity_that_is_not_known_everywhere_may_be_denied_and_never_gains(world: World, client: Client) -> None:
    world.rules[1].enforce(Rule.FRIENDS)
    client.role.enforce(Role.FRIEND, Role.UNKNOWN)
    assert outlook(world) == EITHER
    client.role.enforce(Role.FOE, Role.UNKNOWN)
    assert outlook(world) == DENIED


def test_parted_nodes_excuse_a_failure_until_they_hear_each_other_and_no_leak(world: World) -> None:
    world.part("node2", "node1")
    assert outlook(world) == EITHER
    world.rejoin("node1", "node2")
    assert outlook(world) == EITHER
    world.hear("node1", "node2")
    assert outlook(world) == ALLOWED
    world.rules[1].enforce(Rule.FOES)
    world.part("node1", "node2")
    assert outlook(world) == DENIED


def test_a_removed_server_may_have_any_rule_until_it_is_back(world: World) -> None:
    world.rules[1].enforce(Rule.FOES)
    world.remove("node2")
    assert outlook(world) == DENIED, "the client's node has no say"
    world.remove("node1")
    assert outlook(world) == EITHER
    world.settle()
    assert outlook(world) == DENIED
