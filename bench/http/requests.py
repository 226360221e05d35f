"""Measures the HTTP request rate through Cilia's Envoy, compared with a hand-configured Envoy.

h2load sends requests to nginx on the same node, over 32 HTTP/1.1 connections. The hand-configured
Envoy runs in a third pod. It implements the policy's HTTP rule as a route, writes no log, and
otherwise uses Envoy's defaults. Each Envoy has one worker.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from functools import partial
from typing import Final

from bench.http.scene import ALLOWED, PORT, WITH_FLOWS, WITHOUT_FLOWS, WITHOUT_RULES, Scene, serving
from bench.report import Figure, summarize
from cilia.cli.localcluster.pod import Pod
from cilia.envoy.xds.messages import Message, extension
from laboratory.dns.servers import inside
from laboratory.programs.envoy import envoy_path
from laboratory.rounds import Rounds, ratios

ROUNDS: Final = 15
REQUESTS: Final = 10_000


def measure_requests(scene: Scene) -> Iterator[Figure]:
    """Yield the request rates and their ratios."""
    proxy = scene.cluster.pod(WITHOUT_RULES, "bench", "envoy", {"app": "client"})
    config = json.dumps(by_hand(scene.servers[WITHOUT_RULES].ipv4))
    nodes = {"proxied": WITHOUT_FLOWS, "with_flows": WITH_FLOWS, "direct": WITHOUT_RULES}
    subjects = {"by_hand": partial(_rate, scene.clients[WITHOUT_RULES], proxy)}
    subjects |= {name: partial(_rate, scene.clients[node], scene.servers[node]) for name, node in nodes.items()}
    options = ("--concurrency", "1", "--disable-hot-restart", "--log-level", "error")
    with serving(proxy, [str(envoy_path()), *options, "--config-yaml", config]):
        rates = Rounds().take("requests", subjects, ROUNDS)
    yield from (summarize(f"http.{name}.per_s", "1/s", samples) for name, samples in rates.items())
    yield summarize("http.envoy.ratio", "ratio", ratios(rates["proxied"], rates["by_hand"]))
    yield summarize("http.envoy.with_flows.ratio", "ratio", ratios(rates["with_flows"], rates["by_hand"]))
    yield summarize("http.direct.ratio", "ratio", ratios(rates["proxied"], rates["direct"]))


def by_hand(server: str) -> Message:
    """Return the configuration of an ordinary reverse proxy."""

    def at(address: str) -> Message:
        return {"address": {"socket_address": {"address": address, "port_value": PORT}}}

    match = {"safe_regex": {"regex": ALLOWED}, "headers": [{"name": ":method", "string_match": {"exact": "GET"}}]}
    host = {"name": "all", "domains": ["*"], "routes": [{"match": match, "route": {"cluster": "web"}}]}
    manager = extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix="http",
        normalize_path=True,
        route_config={"virtual_hosts": [host]},
        http_filters=[extension("filters.http.router.v3.Router")],
    )
    assignment = {"cluster_name": "web", "endpoints": [{"lb_endpoints": [{"endpoint": at(server)}]}]}
    listener = at("0.0.0.0") | {"filter_chains": [{"filters": [manager]}]}
    return {"static_resources": {"listeners": [listener], "clusters": [{"name": "web", "load_assignment": assignment}]}}


def _rate(client: Pod, server: Pod) -> float:
    command = inside(client, "h2load", "--h1", "-c", "32", "-n", str(REQUESTS), f"http://{server.ipv4}/public/a")
    output = subprocess.check_output(command, text=True, timeout=120)
    if f"{REQUESTS} 2xx" not in output:
        raise RuntimeError(f"some requests to {server.name} failed:\n{output}")
    return float(re.findall(r"([\d.]+) req/s", output)[0])
