"""Real requests, as Hubble's API, the CLI, the history, the export and the metrics show them."""

import gzip
import json
import os
import ssl
from datetime import UTC, datetime
from functools import partial

import pytest

from laboratory.balancing.control import Services
from laboratory.balancing.manifests import service
from laboratory.cluster import LocalCluster
from laboratory.wait import block_until
from tests.cluster.commands.conftest import cilia
from tests.cluster.http.web import PORT, PUBLIC, connect, policy, status
from tests.cluster.hubble.conftest import hubble
from tests.cluster.prometheus import scrape, total

__all__ = ["cilia", "hubble"]
pytestmark = pytest.mark.cluster
MARKER = "marker4711"


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    return tmp_path_factory.mktemp("flows") / "history"


@pytest.fixture(scope="module")
def shared_cluster(envoy, history):
    settings = {
        "proxy-envoy": str(envoy),
        "proxy-flow-headers": "x-token,x-shown",
        "hubble-export-file-path": "events.log",
        "flow-metrics-context": "source_pod,destination_pod",
    }
    cluster = LocalCluster.up(
        f"requests-{os.getpid()}",
        nodes=2,
        secure=True,
        hubble={"history-directory": str(history)},
        agent_settings=settings,
        forks=True,
    )
    try:
        yield cluster
    finally:
        cluster.down()


@pytest.mark.parametrize(("direction", "family"), [("ingress", 1), ("egress", 0)])
async def test_http_flows_include_pods_verdict_and_latency(
    policies, cilia, hubble, client, server, seen, direction, family
):
    policies.apply(policy(direction, PUBLIC))
    since = datetime.now(UTC).isoformat()
    with connect(client, server.addresses[family]) as connection:
        assert [connection.status(), connection.status(f"/public/../{direction}")] == [200, 403]
    cilia.until("observe --all --protocol http", f"/{direction} DROPPED at {direction}", f"--path=/{direction}")
    request, response, denial, refusal = await hubble.flows(since=since, whitelist=[{"protocol": ["http"]}])
    assert [flow["source"]["pod_name"] for flow in (request, response)] == ["client", "web"]
    assert request[f"{direction}_allowed_by"][0]["name"] == direction
    assert [flow["l7"]["http"]["code"] for flow in (response, refusal)] == [200, 403]
    assert int(response["l7"]["latency_ns"]) > 0
    assert denial["drop_reason_desc"] == "POLICY_DENIED"
    redirected, *_ = await hubble.flows(since=since, whitelist=[{"verdict": ["REDIRECTED"]}])
    assert (redirected["source"], redirected["destination"]) == (request["source"], request["destination"])


def test_http_request_flood_does_not_hide_flow_events_of_denied_requests(cluster, policies, cilia, client, seen):
    Services(cluster).apply(service(ports=[{"port": 80, "targetPort": PORT}]))
    address = json.loads(cilia("service get shop/web -o json").out)["cluster_ips"][0]
    policies.apply(policy("egress", PUBLIC))
    with connect(client, address, 80) as connection:
        assert {connection.status(method="PUT") for _ in range(2000)} == {200}
        assert connection.status("/hidden") == 403
    cilia.until("observe --all --drops --http-path hidden", f"via shop/web ({address}:80)")
    labels = {"method": "PUT", "reporter": "client", "source_pod": "client", "destination_pod": "web"}
    block_until(lambda: total(cluster, "hubble_http_requests_total", status="200", **labels) == 2000)
    assert total(cluster, "hubble_http_request_duration_seconds", le="+Inf", **labels) == 2000


def test_denied_tls_server_name_is_reported_as_flow(policies, cilia, client, server, seen):
    policies.apply(policy("egress", serverNames=["good.test"]))
    with connect(client, server.ipv4) as connection, pytest.raises((ssl.SSLError, ConnectionError)):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(connection.sock, server_hostname="bad.test")
    cilia.until("observe --all --protocol tls", "TLS bad.test DROPPED at egress of shop/client")


def test_http_credentials_never_appear_in_flows_logs_metrics_or_sysdump(
    cluster, policies, cilia, client, server, seen, history, tmp_path
):
    (tmp_path / "token").write_text(MARKER)
    cilia(f"secret create generic shop/token --from-file value={tmp_path}/token")
    match = {"name": "X-Token", "secret": {"namespace": "shop", "name": "token"}}
    policies.apply(policy("egress", {"headerMatches": [match]}))
    send, headers = partial(status, client, server.ipv4), dict.fromkeys(("Authorization", "Cookie", "X-Token"), MARKER)
    send(f"http://user:{MARKER}@web/", headers=headers)
    send(headers=headers | {"Host": f"user:{MARKER}@web"})
    assert send(f"/?key={MARKER}", headers=headers | {"X-Shown": "witness"}) == 200

    def stored():
        return b"".join(each.read_bytes() for each in history.rglob("*") if each.is_file())

    export = cluster.layout.node_state("node1") / "events.log"
    block_until(lambda: b"witness" in stored() and export.exists() and b"witness" in export.read_bytes())
    cilia(f"sysdump --file {tmp_path}/dump.tar.gz")
    logs = {str(each): each.read_bytes() for each in cluster.layout.directory.rglob("*.log")}
    places = logs | {
        "flows": cilia.until("observe --all --http -o json", "witness").out.encode(),
        "summaries": cilia("flows --protocol http -o json").out.encode(),
        "history": stored(),
        "export": export.read_bytes(),
        "metrics": repr(scrape(cluster, "agent")).encode(),
        "sysdump": gzip.decompress((tmp_path / "dump.tar.gz").read_bytes()),
    }
    assert [name for name, content in places.items() if MARKER.encode() in content] == []
