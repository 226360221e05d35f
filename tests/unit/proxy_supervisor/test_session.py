"""The order and the content of delta ADS updates."""

from cilia.envoy.xds.session import CLUSTER, LISTENER, ROUTES, SECRET, Resource, Session

OLD, NEW = Resource(b"", "1"), Resource(b"", "2")


def connected():
    session = Session()
    for kind in CLUSTER, LISTENER, ROUTES, SECRET:
        session.subscribe(kind, ["a"] if kind in (ROUTES, SECRET) else [], [], {"a": OLD.version})
    return session


def rounds(session, desired, error=None):
    found = []
    while updates := session.plan(desired):
        assert (session.plan(desired), session.is_settled) == ([], False)
        found.append([(*each.key, each.resource) for each in updates if each.key[1]])
        for each in updates:
            session.acknowledge(each.nonce, error)
    assert session.is_settled
    return list(filter(None, found))


def test_xds_clusters_are_added_before_and_removed_after_listeners():
    desired = dict.fromkeys([(ROUTES, "a"), (ROUTES, "b"), (LISTENER, "b"), (CLUSTER, "b"), (SECRET, "a")], NEW)
    assert rounds(connected(), desired) == [
        [(SECRET, "a", NEW), (CLUSTER, "b", NEW)],
        [(LISTENER, "b", NEW), (ROUTES, "a", NEW)],
        [(LISTENER, "a", None)],
        [(CLUSTER, "a", None)],
    ]


def test_xds_resource_is_sent_again_only_for_a_new_subscription_or_version():
    session, desired = connected(), {(kind, "a"): OLD for kind in (CLUSTER, LISTENER, ROUTES)}
    assert rounds(session, desired) == []
    session.subscribe(ROUTES, ["a"], [], {})
    assert rounds(session, desired) == [[(ROUTES, "a", OLD)]]
    assert rounds(session, desired | {(ROUTES, "a"): NEW}, "bad") == [[(ROUTES, "a", NEW)]]
    assert session.rejected == {(ROUTES, "a"): (NEW.version, "bad")}
