"""Tests that the baseline rule sets of the Service benchmark behave like kube-proxy's rules."""

import os
from collections import Counter
from contextlib import closing

import pytest

from bench.plain import CLIENT, SERVER, address
from bench.services.kube_proxy import RIVALS, iptables_rules, kube_proxy
from bench.services.population import PORT, numbered
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import namespaces_of
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import Target, ask, outcome


@pytest.mark.parametrize("backends", [1, 3])
@pytest.mark.parametrize("rival", RIVALS)
def test_kube_proxy_baseline_forwards_only_benchmarked_service_to_server(rival: str, backends: int) -> None:
    layout, services = Layout(f"test-rules-{os.getpid()}"), numbered(range(5), backends)
    with kube_proxy(layout, rival, services) as (way, _), closing(Backends()) as servers:
        client = Machine(name="client", ipv4=address(CLIENT), network=way.client.name)
        servers.serve(Machine(name="server", ipv4=address(SERVER), network=way.server.name), PORT)
        assert way.address == services[2].address
        assert {ask(client, Target(way.address, way.port))[:2] for _ in range(20)} == {("server", client.ipv4)}
        assert outcome(client, Target(services[1].address, PORT), seconds=0.05) != "server"
    assert not namespaces_of(layout)


def test_kube_proxy_baseline_iptables_rules_balance_backends_equally() -> None:
    draws = [rule.split() for rule in iptables_rules(numbered([0], 4)) if "--probability" in rule]
    assert [float(words[-3]) for words in draws] == pytest.approx([1 / 4, 1 / 3, 1 / 2])


def test_benchmark_services_have_unique_ips() -> None:
    addresses = Counter(each for service in numbered(range(600), 10) for each in (service.address, *service.backends))
    assert len(addresses) == 600 * 11
