"""The entity ``kube-apiserver``, which no address has yet: never dropped in silence."""

import pytest

from cilia.policy.errors import NotEnforced
from cilia.policy.language.parse import parse_policies
from tests.unit.policy.language.mistakes import cnp


def test_it_is_refused_by_name_unless_another_entity_implies_it() -> None:
    with pytest.raises(NotEnforced, match=r"toEntities\[1\].*kube-apiserver.*toServices"):
        parse_policies(cnp("egress: [{toEntities: [host, kube-apiserver]}]"))
    (implied,) = parse_policies(cnp("egress: [{toEntities: [cluster, kube-apiserver]}]"))
    assert implied.unenforced == ()


def test_stored_all_the_same_it_opens_nothing_and_its_denial_misses_nobody() -> None:
    text = cnp("egress: [{toEntities: [host, kube-apiserver]}]\negressDeny: [{toEntities: [kube-apiserver]}]")
    (parsed,) = parse_policies(text, allow_unenforced=True)
    peers = {rule.deny: rule.peers for rule in parsed.policy.specs[0].rules}
    assert peers[True] is None
    assert [each.requirements[0].key for each in peers[False] or ()] == ["host", "kube-apiserver"]
    assert parsed.unenforced == ("spec.egress[0].toEntities[1]", "spec.egressDeny[0].toEntities[0]")
