"""Runs the steps of the demo on a new local cluster. All figures are measured during the run."""

import asyncio
import shutil
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster, hubble_with_history
from cilia.cli.localcluster.demo.changes import apply_policies, change_live_policy, kill_agent, try_requests
from cilia.cli.localcluster.demo.commands import run_command, show_command
from cilia.cli.localcluster.demo.names import allow_by_name
from cilia.cli.localcluster.demo.screen import Results, Style, align, print_results, print_title, say, styled
from cilia.cli.localcluster.demo.shop import ALLOWED, HTTP, NAME, PODS, REQUESTS
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.traffic import http_get

BALANCED_REQUESTS: Final = 40


def run_demo(*, keep: bool) -> int:
    """Run the demo, and return 0 if every request had the expected result."""
    started = time.monotonic()
    figures: Results = {}
    cluster = _start_cluster(figures)
    try:
        surprises = asyncio.run(_run_steps(cluster, figures))
    except BaseException:
        cluster.down()
        raise
    if keep:
        _print_keep_hints()
    else:
        cluster.down()
    _print_summary(surprises, figures, time.monotonic() - started)
    return 1 if surprises else 0


def _start_cluster(figures: Results) -> LocalCluster:
    print_title("Start a cluster of three nodes on this machine")
    started = time.monotonic()
    cluster = LocalCluster.up(
        NAME, nodes=3, secure=True, bars_hub=True, external_host=True, hubble=hubble_with_history(NAME)
    )
    took = f"{time.monotonic() - started:.1f} s"
    figures["start a cluster of three nodes"] = took
    services = sum(name.startswith("service/") for name in cluster.state.processes)
    say(f"etcd, NATS, {services} components, {len(cluster.state.nodes)} agents: healthy in {took}\n")
    return cluster


async def _run_steps(cluster: LocalCluster, figures: Results) -> list[str]:
    pods = await _create_pods(cluster, figures)
    surprises = await try_requests(pods, "Without a policy, all requests succeed", allowed=set(REQUESTS))
    print_title("Apply policies: the shop denies everything that no rule allows")
    revision, figures["enforce four policies on three nodes"] = apply_policies("examples/shop")
    surprises += await try_requests(pods, "The same requests, with the policies", allowed=ALLOWED)
    print_title("Explain a dropped request and an allowed one")
    show_command("cilia monitor --drops --from edge/monitoring --last 1")
    show_command("cilia policy explain --from shop/cart --to shop/db --port 80/TCP")
    surprises += await change_live_policy(pods, figures, revision)
    surprises += await show_balancing(pods)
    surprises += await allow_by_name(pods["shop/cart-1"], cluster.external_host())
    return surprises + await kill_agent(cluster, pods, figures)


async def _create_pods(cluster: LocalCluster, figures: Results) -> dict[str, Pod]:
    print_title("Connect a dozen pods in two namespaces, each with a small HTTP server")
    started = time.monotonic()
    pods = [cluster.pod(*each) for each in PODS]
    connected = time.monotonic() - started
    cluster.serve_http(*pods, port=HTTP)
    columns = [styled(Style.BOLD, column) for column in ("pod", "node", "IPv4", "IPv6", "identity")]
    rows = [(pod.name, pod.node, pod.ipv4, pod.ipv6, str(pod.endpoint.identity)) for pod in pods]
    say(align([columns, *rows]))
    each = f"{connected * 1e3 / len(pods):.0f} ms"
    figures["connect a pod and enforce its policy"] = each
    say(f"\nconnected in {each} each, including its network namespace\n")
    return {pod.name: pod for pod in pods}


def _print_keep_hints() -> None:
    print_title("The cluster keeps running. Try these commands")
    directory = "" if shutil.which("cilia") else f"{Path(sys.argv[0]).parent}/"
    for line in (
        "cilia ui",
        "cilia status",
        "cilia endpoint list",
        "cilia policy list",
        "cilia service list",
        "cilia policy get --endpoint shop/db",
        "cilia monitor --drops --last 5",
        f"cilia cluster down --name {NAME}",
    ):
        say(f"  {directory}{line}")
    say()


def _print_summary(surprises: list[str], figures: Results, seconds: float) -> None:
    print_results(figures)
    if surprises:
        say(styled(Style.RED, "Unexpected results:") + "\n  " + "\n  ".join(surprises))
    else:
        well = styled(Style.GREEN, "The demo passed")
        say(f"{well} in {seconds:.0f} s.")


async def show_balancing(pods: dict[str, Pod]) -> list[str]:
    """Send requests to the catalog's Service, and return the unexpected results."""
    print_title("Create a Service: one address for the catalog's pods, under the same policy")
    client = pods["shop/frontend-1"]
    show_command("cilia service apply -f examples/services/catalog.yaml --wait")
    show_command(f"cilia service trace --from {client.name} --to shop/catalog")
    address = run_command("cilia get svc shop/catalog -o 'jsonpath={.cluster_ips[0]}' 2>/dev/null").strip()
    surprises = await _count_responses(client, address, {"shop/catalog-1", "shop/catalog-2"})
    show_command("cilia service mark shop/catalog catalog-1 --state maintenance --wait")
    surprises += await _count_responses(client, address, {"shop/catalog-2"})
    run_command("cilia service mark shop/catalog catalog-1 --state active")
    return surprises


async def _count_responses(client: Pod, address: str, expected: set[str]) -> list[str]:
    responses = Counter([await http_get(client, address, HTTP) or "no backend" for _ in range(BALANCED_REQUESTS)])
    line = f"{BALANCED_REQUESTS} requests to {address}: " + ", ".join(
        f"{n} to {name}" for name, n in sorted(responses.items())
    )
    say(f"{line}\n")
    return [] if responses.keys() == expected else [line]
