"""Settings of a running cluster: shown, compared between nodes, and changed under traffic."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cilia.cli.localcluster.traffic import steady_udp
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.traffic.echo_servers import serve_udp

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

PORT = 80


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    cluster = LocalCluster.up(f"settings-{os.getpid()}", nodes=2, replicas=2, secure=True, forks=True)
    try:
        yield cluster
    finally:
        cluster.down()


def config(cluster: LocalCluster, *arguments: str, code: int = 0) -> Any:
    run = Policies(cluster).cilia("config", *arguments)
    assert run.returncode == code, run.stderr
    return run


async def test_status_and_config_diff_commands_report_differing_node_settings(cluster: LocalCluster) -> None:
    assert "no differences" in config(cluster, "diff").stderr
    cluster.restart("agent/node2", settings={"event-limit": "77"})
    assert "settings differ between nodes: see 'cilia config diff'" in Policies(cluster).cilia("status").stdout
    told = config(cluster, "diff", code=1).stdout.splitlines()
    assert [line.split() for line in told[1:]] == [
        ["event_limit", "500", "default", "node1"],
        ["event_limit", "77", "flag", "--event-limit", "node2"],
    ]
    cluster.restart("agent/node2")


async def test_datapath_settings_change_live_and_revert_on_restart(cluster: LocalCluster) -> None:
    web = cluster.pod("node1", "shop", "web", {"app": "web"})
    client = cluster.pod("node2", "shop", "client", {"app": "client"})
    server = await serve_udp(web, PORT)
    async with steady_udp(client, web.addresses[0], PORT, per_second=250) as tally:
        await tally.wait_for_more(20)
        for limit in ("1000", "2000", "3000"):
            run = config(cluster, "set", f"event_limit={limit}", "trace_seconds=1", "timeouts.syn_seconds=30")
            assert "changed on node1, node2 until the next restart" in run.stderr
            await tally.wait_for_more(20)
    server.close()
    assert tally.lost == 0
    shown = config(cluster, "view", "--node", "node1").stdout
    assert ["event_limit", "3000", "changed while it runs", "immediately"] in cells(shown)
    for node in ("node1", "node2"):
        cluster.restart(f"agent/{node}")
    assert ["event_limit", "500", "default", "immediately"] in cells(config(cluster, "view", "--node", "node1").stdout)


def cells(table: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.split("  ") if cell.strip()] for line in table.splitlines()]


async def test_config_commands_view_and_change_settings_of_every_replica(cluster: LocalCluster) -> None:
    config(cluster, "set", "--service", "policy", "log.level=debug")
    shown = cells(config(cluster, "view", "--service", "policy").stdout)
    assert ["log.level", "debug", "changed while it runs", "immediately", "all"] in shown
    cluster.restart("service/policy-2")
    differing = cells(config(cluster, "diff", "--service", "policy", code=1).stdout)
    assert [[row[1], row[-1]] for row in differing[1:]] == [["debug", "policy-1"], ["info", "policy-2"]]


def test_every_documented_config_command_works(cluster: LocalCluster) -> None:
    page = (Path(__file__).parents[2] / "docs/reference/configuration.md").read_text().partition("## Viewing")[2]
    commands = [line.partition("#")[0].split() for line in page.split("```")[1].splitlines() if line]
    assert len(commands) > 5
    for command in commands:
        assert command[:2] == ["cilia", "config"]
        config(cluster, *command[2:])


async def test_live_change_of_restart_only_setting_is_rejected(cluster: LocalCluster) -> None:
    run = config(cluster, "set", "--node", "node1", "routing=native", code=2)
    assert "it needs a restart" in run.stderr
    assert "(routing: 'native')" in run.stderr
