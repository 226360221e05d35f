"""Which stored policies a command line selects."""

import argparse

import pytest

from cilia.cli.commands.policy.names import select_keys
from cilia.contracts.kinds import kinds_of
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.tables import policy_object_key

KINDS = kinds_of("policy")
STORED = {
    policy_object_key(name, namespace, "p"): argparse.Namespace(kind=name, namespace=namespace, document="{}")
    for name, kind in KINDS.items()
    for namespace in (("default", "shop") if kind.is_namespaced else ("",))
}


def select_all(kind):
    return select_keys(argparse.Namespace(names=[], namespace="default", kind=kind, selector=LabelSelector()), STORED)


@pytest.mark.parametrize("kind", KINDS)
def test_all_policies_of_a_kind_are_selected_also_if_it_is_cluster_scoped(kind):
    assert select_all(kind) == [policy_object_key(kind, "default" if KINDS[kind].is_namespaced else "", "p")]


def test_all_policies_of_a_namespace_exclude_the_cluster_scoped_ones():
    assert {STORED[key].namespace for key in select_all("")} == {"default"}
