"""A new kind waits for older processes, and a rollback with its objects stored drops no traffic."""

import asyncio
import json
import os
from pathlib import Path
from tempfile import TemporaryDirectory

import yaml

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.command_line import cilia as run_cilia
from laboratory.policies import Policies
from laboratory.programs.former_tree import ROOT
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp
from laboratory.wait import wait_until
from tests.cluster.test_faults import PORT, watched_traffic
from tests.cluster.upgrade.releases import Release
from tests.new_kinds import banner, build_tree, quarantine

SLOW_SECONDS = 120


async def run_new_kinds(former: Path) -> list[str]:
    """Run the steps on a cluster of its own, with TLS; return what went wrong."""
    with TemporaryDirectory(prefix="kinds-") as scratch:
        new = Release(build_tree(Path(scratch)), f"kinds-{os.getpid()}")
        cluster = new.start_cluster()
        try:
            async with watched_traffic(cluster, Policies(cluster)) as watched:
                await _check_refusals(cluster, new, former)
                await _roll_back(cluster, new, Release(former, new.cluster))
            print(f"new kinds: {sum(each.sent for each in watched.allowed.values())} exchanges", flush=True)
            return watched.losses() + ([f"{watched.leaked} denied attempts got through"] if watched.leaked else [])
        finally:
            cluster.down()


async def _check_refusals(cluster: LocalCluster, new: Release, former: Path) -> None:
    for name, named in (("agent/node2", "agent node2"), ("service/identity-1", "identity ")):
        await _replace(cluster, former, name)

        async def is_refused(named: str = named) -> bool:
            return f"not confirmed it: {named}" in await _apply(new, "other", "--dry-run=server")

        await wait_until(is_refused, seconds=SLOW_SECONDS)
        await _replace(cluster, new.tree, name)

    async def is_accepted() -> bool:
        return not await _apply(new, "other")

    await wait_until(is_accepted, seconds=SLOW_SECONDS)


async def _roll_back(cluster: LocalCluster, new: Release, old: Release) -> None:
    async def cilia(release: Release, *arguments: str) -> str:
        return await asyncio.to_thread(release.cilia, *arguments)

    async def is_open() -> bool:
        return await reaches_tcp(client, server.ipv4, PORT, seconds=2)

    async def is_isolated() -> bool:
        return not await is_open()

    async def is_reported() -> bool:
        run = await asyncio.to_thread(run_cilia, "--cluster", new.cluster, "status")
        return "CiliumQuarantine" in run.stdout

    server, client = [
        await asyncio.to_thread(cluster.pod, "node1", "shop", app, {"app": app}) for app in ("ill", "well")
    ]
    async with await serve_tcp(server, PORT):
        assert await is_open()
        first = max(each["revision"] for each in json.loads(await cilia(new, "policy", "history", "-o", "json")))
        assert not await _apply(new, "ill", "--wait")
        assert await is_isolated()
        await _replace(cluster, ROOT, "service/operator")
        await wait_until(is_reported, seconds=SLOW_SECONDS)
        await _replace(cluster, old.tree, "agent/", "service/")
        await wait_until(is_open, seconds=SLOW_SECONDS)
        await cilia(old, "policy", "rollback", str(first), "--wait")
        assert "CiliumQuarantine" not in await cilia(old, "get", "all", "-o", "name")
        await _replace(cluster, new.tree, "service/", "agent/")
        await wait_until(is_isolated, seconds=SLOW_SECONDS)
        assert (await cilia(new, "get", "cb", "-o", "name")).split() == ["CiliumBanner/shop/a"]
        await cilia(new, "policy", "rollback", str(first), "--wait")
        assert await is_open()


async def _apply(release: Release, app: str, *options: str) -> str:
    """Apply an object of each new kind; return the error, if any."""
    text = yaml.safe_dump_all([quarantine("a", app), banner("a", app)])
    try:
        await asyncio.to_thread(release.cilia, "apply", "-f", "-", *options, text=text)
    except AssertionError as error:
        return str(error)
    return ""


async def _replace(cluster: LocalCluster, tree: Path, *prefixes: str) -> None:
    for name in [name for prefix in prefixes for name in cluster.state.processes if name.startswith(prefix)]:
        await asyncio.to_thread(processes.terminate, [cluster.process(name)])
        await asyncio.to_thread(cluster.start, name, prefix=("env", f"PYTHONPATH={tree}"))
