"""Tests the web page while parts of the cluster hang or crash."""

import re

from playwright.sync_api import Page, expect

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.page.browser import with_query
from laboratory.policies import Policies
from tests.page.conftest import violations

CLOSED_EDGE = """\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: edge}
spec: {podSelector: {}, policyTypes: [Ingress]}
"""


def test_web_ui_shows_hung_node_as_unresponsive(page: Page, link: str, cluster: LocalCluster) -> None:
    page.goto(with_query(link, view="cluster"))
    matrix, propagation = page.get_by_role("table", name="Health matrix"), page.get_by_label("Policy propagation")
    expect(matrix.get_by_text(re.compile(r"\d ms"))).to_have_count(6)
    cluster.freeze("agent/node3")
    try:
        assert Policies(cluster).cilia("policy", "apply", "-f", "-", text=CLOSED_EDGE).returncode == 0
        expect(propagation.locator("li", has_text="straggler")).to_contain_text("node3")
        expect(page.get_by_role("row", name="node3 silent")).to_be_visible()
        expect(matrix.get_by_text("unknown")).to_have_count(2)
        assert violations(page) == []
    finally:
        cluster.thaw("agent/node3")
        Policies(cluster).delete("edge/closed")
    expect(propagation).to_contain_text("on 3 of 3 affected nodes")


def test_web_ui_warns_of_stale_data_until_hubble_is_back(
    page: Page, link: str, cluster: LocalCluster, tolerated: list[str]
) -> None:
    tolerated.append("net::ERR_")
    page.goto(link)
    expect(page.locator(".wire")).to_have_count(9)
    cluster.kill("service/hubble-1")
    try:
        expect(page.get_by_role("alert")).to_contain_text("Updates stopped")
        expect(page.locator(".wire")).to_have_count(9)
    finally:
        cluster.start("service/hubble-1")
    expect(page.get_by_role("alert")).to_have_count(0)
