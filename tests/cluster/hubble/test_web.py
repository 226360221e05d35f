"""Tests the web page's API on a real cluster, through ``cilia ui``. Browser tests are in
tests/page.
"""

import json
from typing import Any
from urllib.parse import urlencode, urlsplit
from urllib.request import Request, urlopen

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.command_line import cilia
from laboratory.page.browser import forward_page
from laboratory.page.scenes import CLOSED, traffic
from laboratory.policies import Policies
from laboratory.wait import block_until

pytestmark = pytest.mark.cluster


def ask(link: str, call: str, body: str = "") -> Any:
    """Return the first message of an answer."""
    address, _, token = link.partition("#token=")
    request = Request(f"{address}api/{call}", body.encode() or None, {"Authorization": f"Bearer {token}"})
    with urlopen(request, timeout=150) as answer:
        return json.loads(answer.readline())


def test_read_only_web_api_explains_dropped_flow_and_suggests_policy(cluster: LocalCluster) -> None:
    api = cluster.pod("node1", "payments", "api", {"app": "api"})
    vault = cluster.pod("node2", "payments", "vault", {"app": "vault"})
    Policies(cluster).apply(CLOSED)
    with forward_page(cluster) as link, traffic([(api, vault)], 5):
        drops = "flows?" + urlencode({"filter": "--drops --from-workload payments/api --port 80"})
        (drop,) = block_until(lambda: ask(link, drops)["links"])
        assert (drop["destination"], drop["port"], drop["verdict"]) == ("payments/vault", "80/TCP", "dropped")
        explanation = ask(link, f"explain?{urlencode(drop['question'])}")
        assert "app: vault" in explanation["documents"]["NetworkPolicy/payments/vault"]
        suggestion = explanation["sides"][1]["suggestion"]
        (mended,) = block_until(lambda: ask(link, "what-if", suggestion)["diff"]["newly_allowed"], seconds=200)
        assert mended["source"] == "payments/api"
        assert ask(link, "cluster")["node_count"] == 3


def test_ui_command_reports_invalid_option(cluster: LocalCluster) -> None:
    with forward_page(cluster) as link:
        for option, value in (("--port", str(urlsplit(link).port)), ("--port", "70000"), ("--nats", "nats://far")):
            ended = cilia("ui", "--cluster", cluster.layout.name, option, value)
            assert (ended.returncode, ended.stdout) == (2, "")
            assert option in ended.stderr
