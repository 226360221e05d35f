"""Tests the declarations of the kinds, and what derives from them."""

import pytest

from cilia.commands.grammar import arrange
from cilia.commands.objects.stores import STORES
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import KINDS, OWNERS, Kind
from services.kubernetes.imports import owners
from tools.reference.kinds import CHART_FILE, render_chart_file

RELEASED = {0: 15}
"""Edition -> its number of kinds. A released edition cannot gain a kind."""


def test_released_editions_gain_no_kinds():
    editions = [kind.edition for kind in KINDS.values()]
    assert {each: editions.count(each) for each in RELEASED} == RELEASED, "give the new kind a higher edition"


def test_command_line_names_of_kinds_are_unique():
    names = [name for kind in KINDS.values() for name in kind.aliases]
    assert len(names) == len(set(names))


def test_get_accepts_second_short_name_of_policy():
    assert arrange(["get", "ciliumnp"]) == (["policy", "get"], "CiliumNetworkPolicy")


@pytest.mark.parametrize(
    ("name", "plural"), [("Gateway", "gateways"), ("Ingress", "ingresses"), ("Policy", "policies")]
)
def test_plural_matches_kubernetes_resource_name(name, plural):
    assert Kind(name, "", "").plural == plural


def test_command_line_and_importer_have_a_store_for_each_owner():
    assert OWNERS == tuple(STORES) == tuple(each.role for each in owners.STORES)


def test_chart_rbac_file_is_current():
    assert CHART_FILE.read_text() == render_chart_file(), "run `make reference`"


def test_component_cannot_address_new_kind_of_another_owner(monkeypatch):
    monkeypatch.setitem(KINDS, "Route", Kind("Route", "loadbalancer", "", edition=1))
    keys = Keys("a")
    assert keys.stored_object("loadbalancer", "Route/x/y") == "cilia/v1/a/objects/Route/x/y"
    assert keys.policy("Route/x/y") == "cilia/v1/a/policies/Route/x/y"
