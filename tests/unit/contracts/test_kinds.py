"""Tests the declarations of the kinds, and what derives from them."""

import pytest

from cilia.cli.commands.grammar import reorder_arguments
from cilia.cli.commands.objects.stores import STORES
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import KINDS, OWNERS, Kind
from services.kubernetes.imports import owners
from tools.reference.kinds import CHART_FILE, render_chart_file

RELEASED = {0: 15, 1: 15, 2: 1, 3: 1}
"""Edition -> its number of kinds. A released edition cannot gain a kind."""


def test_no_resource_kind_is_added_to_already_released_schema_version():
    editions = [kind.edition for kind in KINDS.values()]
    assert {each: editions.count(each) for each in RELEASED} == RELEASED, "give the new kind a higher edition"


def test_cli_names_of_resource_kinds_are_unique():
    names = [name for kind in KINDS.values() for name in kind.aliases]
    assert len(names) == len(set(names))


def test_cilia_get_accepts_alternative_short_name_of_policy_kind():
    assert reorder_arguments(["get", "ciliumnp"]) == (["policy", "get"], "CiliumNetworkPolicy")


@pytest.mark.parametrize(
    ("name", "plural"), [("Gateway", "gateways"), ("Ingress", "ingresses"), ("Policy", "policies")]
)
def test_resource_kind_plural_matches_kubernetes_resource_name(name, plural):
    assert Kind(name, "", "").plural == plural


def test_cli_and_kubernetes_importer_support_every_component_that_stores_resources():
    assert OWNERS == tuple(STORES) == tuple(each.role for each in owners.STORES)


def test_helm_chart_rbac_file_is_up_to_date():
    assert CHART_FILE.read_text() == render_chart_file(), "run `make reference`"


def test_component_cannot_build_etcd_key_of_another_components_new_resource_kind(monkeypatch):
    monkeypatch.setitem(KINDS, "Route", Kind("Route", "loadbalancer", "", edition=1))
    keys = Keys("a")
    assert keys.stored_object("loadbalancer", "Route/x/y") == "cilia/v1/a/objects/Route/x/y"
    assert keys.policy("Route/x/y") == "cilia/v1/a/policies/Route/x/y"
