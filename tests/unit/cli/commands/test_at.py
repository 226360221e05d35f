"""Tests ``cilia at``, which shows past cluster state, with scripted responses."""

import pytest

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.timeline import ListAt, Page, PastEndpoint, PastIdentity, PastPolicy
from tests.unit.cli.commands.fake_cluster import FakeCluster

TIME, TIME_NS = "1970-01-01T00:00:05.000000007Z", 5_000_000_007
APPS = (("shop", "web", Identity(300)), ("lab", "db", Identity(301)))


@pytest.fixture(autouse=True)
def history(cluster: FakeCluster) -> None:
    lists: dict[str, list[object]] = {
        "policies": [PastPolicy("NetworkPolicy", space, app, f'{{"of":"{app}"}}', "ann", 1) for space, app, _ in APPS],
        "identities": [
            PastIdentity(number, (f"k8s:app={app}", f"k8s:{NAMESPACE}={space}")) for space, app, number in APPS
        ],
        "endpoints": [
            PastEndpoint(space, app, NodeName("node1"), EndpointId(1), number, "10.0.0.1", "")
            for space, app, number in APPS
        ],
    }
    for name, (first, second) in lists.items():
        pages = {ListAt(TIME_NS): Page((first,), "more"), ListAt(TIME_NS, "more"): Page((second,))}
        cluster.answers[f"request.hubble.{name}-at"] = pages.get


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("at {} policy", ["lab/db", "shop/web"]),
        ("-n shop at {} policy", ["shop/web"]),
        ("at {} identities", ["300", "301"]),
        ("at {} identities -n lab", ["301"]),
        ("at {} identities -l app=web", ["300"]),
        ("at {} endpoints", ["lab/db", "shop/web"]),
        ("at {} -n shop endpoints", ["shop/web"]),
        ("at {} endpoints -l app=db", ["lab/db"]),
    ],
)
def test_past_cluster_state_command_filters_results_across_all_pages(
    cluster: FakeCluster, line: str, names: list[str]
) -> None:
    words = line.format(TIME).split()
    assert [row[0] for row in cluster.run(*words).table[1:]] == names
    assert len(cluster.run(*words, "-o", "json").json) == len(names)


def test_past_cluster_state_command_prints_original_text_of_given_policies(cluster: FakeCluster) -> None:
    assert cluster.run("at", TIME, "policy", "shop/web", "lab/db").out == "of: web\n---\nof: db\n"


@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        ("yesterday policy", 2, "'yesterday' is neither an age"),
        (f"{TIME} policy shop/db", 2, "shop/db: there was no such policy at 19"),
        ("1h verdict --from a --to b", 2, "--port: is missing"),
        ("now verdict a b 80", 3, "only if the hubble component runs with --history-directory"),
    ],
)
def test_failed_past_cluster_state_query_prints_cause(cluster: FakeCluster, line: str, code: int, said: str) -> None:
    run = cluster.run("at", *line.split())
    assert (run.code, run.out) == (code, "")
    assert said in run.err
