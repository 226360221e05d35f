"""Configures the proxies with which a gateway is compared. Neither logs or repeats requests."""

import json
from collections.abc import Iterable
from typing import Final

from bench.gateway.objects import PORT
from cilia.envoy.xds.messages import Message, extension
from laboratory.programs.conda import find_program
from laboratory.programs.envoy import envoy_path

TRAEFIK_VERSION: Final = "3.7.1"
TRAEFIK_API_PORT: Final = 8080


def envoy_command(config: Message, workers: int) -> list[str]:
    """Return the command of a stock Envoy."""
    options = ("--concurrency", str(workers), "--disable-hot-restart", "--log-level", "error")
    return [str(envoy_path()), *options, "--config-yaml", json.dumps(config)]


def empty_envoy() -> Message:
    """Return a configuration without listeners and clusters."""
    return {"admin": _at("127.0.0.1")}


def edge_envoy(name: str, server: str) -> Message:
    """Return one route, with the usual path handling, timeouts and buffers of an edge proxy."""
    routes = [{"match": {"prefix": "/"}, "route": {"cluster": name}}]
    manager = extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix="http",
        use_remote_address=True,
        normalize_path=True,
        merge_slashes=True,
        request_headers_timeout="30s",
        upgrade_configs=[{"upgrade_type": "websocket"}],
        route_config={"virtual_hosts": [{"name": name, "domains": [f"{name}.test"], "routes": routes}]},
        http_filters=[extension("filters.http.router.v3.Router")],
    )
    buffer = {"per_connection_buffer_limit_bytes": 32 << 10}
    assignment = {"cluster_name": name, "endpoints": [{"lb_endpoints": [{"endpoint": _at(server)}]}]}
    listener = {**_at("0.0.0.0"), **buffer, "filter_chains": [{"filters": [manager]}]}
    cluster = {"name": name, **buffer, "load_assignment": assignment}
    return {"static_resources": {"listeners": [listener], "clusters": [cluster]}}


def _at(address: str) -> Message:
    return {"address": {"socket_address": {"address": address, "port_value": PORT}}}


def traefik_command(workers: int) -> list[str]:
    """Return the command of a Traefik that applies each change at once, and contacts no server."""
    return [
        *("env", "-i", f"GOMAXPROCS={workers}", find_program("traefik", TRAEFIK_VERSION)),
        *("--global.checknewversion=false", "--global.sendanonymoususage=false"),
        *(f"--entrypoints.web.address=:{PORT}", f"--entrypoints.traefik.address=:{TRAEFIK_API_PORT}"),
        *("--providers.rest.insecure=true", "--providers.providersthrottleduration=0"),
    ]


def traefik_routes(names: Iterable[str], server: str) -> bytes:
    """Return Traefik's dynamic configuration, with a router and a service for each name."""
    routers = {name: {"entryPoints": ["web"], "rule": f"Host(`{name}.test`)", "service": name} for name in names}
    services = {name: {"loadBalancer": {"servers": [{"url": f"http://{server}:{PORT}"}]}} for name in routers}
    return json.dumps({"http": {"routers": routers, "services": services}}).encode()
