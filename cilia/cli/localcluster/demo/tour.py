"""Runs the steps of the demo on a new local cluster. All figures are measured during the run."""

import asyncio
import shutil
import sys
import time
from pathlib import Path

from cilia.cli.localcluster.cluster import LocalCluster, hubble_with_history
from cilia.cli.localcluster.demo.balancing import show_balancing
from cilia.cli.localcluster.demo.changes import apply_policies, change_live_policy, kill_agent
from cilia.cli.localcluster.demo.commands import show_command
from cilia.cli.localcluster.demo.names import allow_by_name
from cilia.cli.localcluster.demo.requests import try_requests
from cilia.cli.localcluster.demo.screen import Results, Style, align, print_results, print_title, say, styled
from cilia.cli.localcluster.demo.shop import ALLOWED, HTTP, NAME, PODS, REQUESTS
from cilia.cli.localcluster.pod import Pod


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
