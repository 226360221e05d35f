"""One namespace cannot use up a cluster-wide limit."""

from cilia.contracts.secrets import SecretSummary
from cilia.model.shares import Shares, has_room
from services.kubernetes.policy_secrets import choose_watched


def test_namespace_gets_most_of_a_limit_and_leaves_room_for_others():
    shares = Shares(512, ())
    taken = [sum(shares.take(f"Gateway/{namespace}/web") for _ in range(1000)) for namespace in "abc"]
    assert taken == [456, 50, 6]
    stored = [f"Gateway/a/{number}" for number in range(456)]
    assert [has_room(512, stored, [f"Gateway/{namespace}/new"]) for namespace in "ab"] == [False, True]


def test_new_secrets_count_against_the_namespace_that_names_them_and_displace_none():
    def named(name, namespace, **fields):
        return SecretSummary(f"secrets/{name}", users=(f"CiliumNetworkPolicy/{namespace}/p",), **fields)

    flood = [named(f"a{number}", "greedy", is_missing=True) for number in range(100)]
    imported = [named(f"b{number}", "greedy", items=("token",)) for number in range(10)]
    watched = choose_watched([*flood, *imported, named("c", "shop", is_missing=True)], 18)
    assert watched >= {"secrets/c", *(each.name for each in imported)}
    assert len(watched) == 17
