"""Real lookups and connections by name, as Hubble's API, the CLI and the recorder show them."""

import os
import socket
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from ipaddress import ip_address

import pytest

from cilia.cli.localcluster.pod import Pod
from cilia.model.dns.message import Rcode
from laboratory.cluster import LocalCluster
from laboratory.hubble_client import HubbleClient
from laboratory.wait import block_until
from tests.cluster.commands.shell import Shell, isolate
from tests.cluster.hubble.lookups import look_up

pytestmark = pytest.mark.cluster
DNS_PORT = {"ports": [{"port": "53", "protocol": "UDP"}], "rules": {"dns": [{"matchPattern": "*.example.test"}]}}
BY_NAME = isolate(
    "web",
    egress=[
        {"toEndpoints": [{"matchLabels": {"app": "db"}}], "toPorts": [DNS_PORT]},
        {"toFQDNs": [{"matchName": "api.example.test"}]},
    ],
)


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[LocalCluster]:
    settings = {"dns-grace-seconds": "0"}
    cluster = LocalCluster.up(
        f"names-{os.getpid()}", nodes=2, hubble={}, external_host=True, agent_settings=settings, forks=True
    )
    try:
        yield cluster
    finally:
        cluster.down()


def send_syn(pod: Pod, address: str) -> None:
    with pod.open_socket(socket.SOCK_STREAM, to=address) as connection:
        connection.connect_ex((address, 443))


@pytest.mark.parametrize("family", [0, 1], ids=["IPv4", "IPv6"])
async def test_hubble_flows_show_dns_names_without_dns_rule(
    cluster: LocalCluster, hubble: HubbleClient, cilia: Shell, web: Pod, db: Pod, family: int
) -> None:
    since, address, name = datetime.now(UTC).isoformat(), cluster.external_host().addresses[family], f"www{family}.test"
    look_up(web, db, name, address)
    send_syn(web, address)
    query, answer = await hubble.flows(since=since, whitelist=[{"protocol": ["dns"]}])
    assert [flow["source"]["pod_name"] for flow in (query, answer)] == ["web-1", "db"]
    assert [flow["l7"]["type"] for flow in (query, answer)] == ["REQUEST", "RESPONSE"]
    assert answer["l7"]["dns"].items() >= {"query": f"{name}.", "ips": [address], "ttl": 300}.items()
    assert int(answer["l7"]["latency_ns"]) > 0
    assert (await hubble.flows(whitelist=[{"destination_fqdn": [name]}]))[0]["IP"]["destination"] == address
    cilia.until("flows --dns", f"shop/web {name} ({address}) 443/TCP", f"shop/db (query {name}) 53/UDP")
    assert '"qtype"' in cilia("observe --all -o json --dns").out
    assert '"qtype"' not in cilia("observe --all -o json").out


def test_hubble_drop_flows_show_denied_query_and_expired_dns_name(
    cluster: LocalCluster, cilia: Shell, web: Pod, db: Pod
) -> None:
    address = cluster.external_host().ipv4
    cilia("policy apply --wait -f -", BY_NAME)
    assert look_up(web, db, "other.test") == Rcode.NXDOMAIN
    former = str(ip_address(address) + 1)
    look_up(web, db, "api.example.test", former, ttl=0)
    time.sleep(1.1)  # a probe would keep the address from expiring
    send_syn(web, former)
    block_until(lambda: "api.example.test expired at" in cilia("observe --all --drops --to-fqdn '*.test'").out)
    look_up(web, db, "api.example.test", address)
    send_syn(web, address)
    cilia.until(
        "observe --all",
        "DNS query other.test A DROPPED at egress of shop/web-1: no DNS rule allows the name (shop/web)",
        "--port 53/UDP --query=other.test",
        "DNS query api.example.test A FORWARDED at egress of shop/web-1: allowed by shop/web",
        f"api.example.test:443 ({address}) TCP SYN FORWARDED at egress of shop/web-1: allowed by shop/web",
    )
    cilia.until("flows --protocol dns --drops", "(query other.test)")
