"""``cilia status``: shows the health of the cluster, as :mod:`cilia.client.status` evaluates it."""

import argparse
import asyncio
import os
import re
import shlex
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_output, add_seconds, leaf_command
from cilia.cli.commands.kubernetes.choice import KUBERNETES, cluster_named, is_kubernetes, is_only_kubernetes
from cilia.cli.commands.output import Output, hint_if_slow, inform, say
from cilia.cli.commands.screen import terminal
from cilia.cli.commands.session import open_session
from cilia.cli.commands.status import logs
from cilia.cli.localcluster.discovery import find_cluster
from cilia.cli.localcluster.procfs import is_running
from cilia.cli.localcluster.state import ClusterState, load_state
from cilia.client.formatting import format_age, format_bytes, join_addresses
from cilia.client.status.connectivity import draw_matrix, find_faults
from cilia.client.status.evaluation import evaluate_status
from cilia.client.status.report import Check, Level, StatusReport, Verdict, merge_similar
from cilia.client.status.responses import StatusResponses, collect_status
from cilia.contracts.agent import AgentState, AgentStatus
from cilia.contracts.summaries import SMALL_CLUSTER_NODES
from cilia.runtime.errors import Unavailable

DELAY_SECONDS: Final = 1.0
MAX_ROWS: Final = 30
"""Maximum number of rows in each table, except with ``-o wide``."""
LARGE_CLUSTER_ROWS: Final = 10
"""Rows of the node table in a large cluster, where healthy nodes are only a sample."""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = (
        "  cilia status\n  cilia status --wait --brief\n\nexit codes: 0 OK or WARNING, 1 DEGRADED, 3 UNREACHABLE\n"
    )
    parser = leaf_command(commands, "status", lambda arguments: asyncio.run(show(arguments)), examples)
    parser.add_argument("--brief", action="store_true", help="print only the summary line")
    parser.add_argument("--strict", action="store_true", help="also exit with code 1 for warnings")
    parser.add_argument("--wait", action="store_true", help="keep checking until the cluster is healthy")
    fresh = (
        f"query every agent; by default, clusters of more than {SMALL_CLUSTER_NODES} nodes show each "
        "agent's last heartbeat"
    )
    parser.add_argument("--fresh", action="store_true", help=fresh)
    add_seconds(parser, "--timeout", 300.0, "timeout for --wait (default %(default)s)")
    add_output(parser, StatusReport)


async def show(arguments: argparse.Namespace) -> int:
    """Print the status report, and return the exit code for its verdict."""
    codes = {Verdict.OK: 0, Verdict.WARNING: int(arguments.strict), Verdict.DEGRADED: 1, Verdict.UNREACHABLE: 3}
    if is_only_kubernetes(arguments):
        arguments.cluster = KUBERNETES
    clock, reported = asyncio.get_running_loop().time, ""
    deadline = clock() + arguments.timeout
    with hint_if_slow("waiting for unresponsive components"):
        while codes[(report := await _collect_report(arguments)).verdict] and arguments.wait and clock() < deadline:
            if report.summary != reported:
                reported = report.summary
                inform(f"waiting: {reported}")
            await asyncio.sleep(DELAY_SECONDS)
    if arguments.output.is_data:
        arguments.output.data(report)
    else:
        say(f"{report.verdict.upper()}: {report.summary}")
        if not arguments.brief:
            _print_report(arguments.output, report)
    return codes[report.verdict]


async def _collect_report(arguments: argparse.Namespace) -> StatusReport:
    local = None if arguments.nats or is_kubernetes(arguments) else load_state(find_cluster(arguments.cluster).name)
    nodes = [node.name for node in local.nodes] if local else []
    try:
        async with open_session(arguments) as session:
            statuses = await collect_status(
                session, nodes, fresh=arguments.fresh or arguments.wait or arguments.output.is_data
            )
    except Unavailable as error:
        reasons = _describe_servers(arguments) if is_kubernetes(arguments) else []
        checks = (Check("bus", Level.ERROR, error.reason), *(Check("servers", Level.ERROR, each) for each in reasons))
        summary = "; ".join(("cannot connect to the bus, so nothing else was checked", *reasons[:1]))
        report = StatusReport(Verdict.UNREACHABLE, summary, (*checks, *(check_processes(local, None) if local else ())))
    else:
        report = evaluate_status(statuses, session.cluster, [*check_processes(local, statuses)] if local else ())
        nodes = [*statuses.agents]
    return replace(report, logs=logs.log_commands(report.checks, set(nodes), partial(_log_command, arguments, local)))


def _log_command(arguments: argparse.Namespace, local: ClusterState | None, process: logs.Process) -> str:
    """Return the command for the kind of installation that the options select."""
    if local:
        return logs.in_local_cluster(local, process)
    if is_kubernetes(arguments) or "KUBERNETES_SERVICE_HOST" in os.environ:
        from cilia.cli.commands.kubernetes.programs import programs_for  # loaded only for Kubernetes

        programs = programs_for(cluster_named(arguments) if is_kubernetes(arguments) else "")
        return logs.in_kubernetes(shlex.join(programs.command("kubectl")), process)
    if arguments.nats in logs.COMPOSE_URLS:
        return logs.in_compose(logs.COMPOSE_URLS[arguments.nats], process)
    compose = re.fullmatch(r"nats://(\w+-|)nats:4222", arguments.nats)
    return logs.in_compose(compose[1], process) if compose else logs.in_systemd(process)


def _describe_servers(arguments: argparse.Namespace) -> list[str]:
    from cilia.cli.commands.kubernetes.diagnosis import describe_servers  # loaded only for Kubernetes
    from cilia.cli.commands.kubernetes.programs import programs_for

    return describe_servers(programs_for(cluster_named(arguments)).with_timeout())


def _print_report(output: Output, report: StatusReport) -> None:
    max_rows = None if output.form == "wide" else MAX_ROWS
    checks = merge_similar(report.checks) if max_rows and len(report.checks) > max_rows else report.checks
    agents = report.agents
    if max_rows and len(agents) > max_rows:
        shown = LARGE_CLUSTER_ROWS if len(agents) > SMALL_CLUSTER_NODES else max_rows
        agents = tuple(sorted(agents, key=lambda agent: agent.state is AgentState.READY)[:shown])
    say()
    rows = [(check.part, check.level.upper(), check.detail) for check in checks[:max_rows]]
    output.table(("part", "state", "detail"), rows, empty="")
    if report.logs:
        say()
        print("to read the logs:", *report.logs, sep="\n  ")  # a wrapped command could not be copied
    if report.agents:
        say()
        columns = ("node", "state", "endpoints", "tables", "memory", "up", "address", "pod cidrs")
        output.table(columns, [*map(_format_row, agents)], empty="", extra=columns[-2:])
    if matrix := draw_matrix(report.agents, None if max_rows is None else terminal.width_of(sys.stdout)):
        say()
        terminal.show(matrix[0], sys.stdout, bold=True)
        terminal.show("\n".join(matrix[1:]), sys.stdout)
    if faults := find_faults(report.agents):
        say()
        output.table(("node", "is", "from", "probes"), faults[:max_rows], empty="")
    if max_rows and max(len(report.checks), len(report.agents), len(faults)) > max_rows:
        inform("long tables are shortened; -o wide shows all rows")


def _describe_tables(agent: AgentStatus) -> str:
    """Return the cell of the column ``tables``. A summary lists only the incomplete tables."""
    if complete := sum(table.complete for table in agent.tables):
        return f"{complete}/{len(agent.tables)}"
    return f"{len(agent.tables)} missing" if agent.tables else "all"


def _format_row(agent: AgentStatus) -> tuple[object, ...]:
    return (
        agent.node,
        agent.state,
        f"{agent.endpoints_ready}/{agent.endpoints}",
        _describe_tables(agent),
        format_bytes(agent.rss_bytes),
        format_age(agent.uptime_seconds),
        join_addresses(agent.ipv4, agent.ipv6),
        ",".join(agent.pod_cidrs),
    )


# Checks a local cluster's processes directly, because a process without NATS cannot report.


def check_processes(state: ClusterState, responses: StatusResponses | None) -> Iterator[Check]:
    """Yield a warning for each process that has exited, or is unhealthy and silent on the bus."""
    running = [name for name, process in state.processes.items() if is_running(process)]
    for name in state.processes:
        if name not in running:
            yield Check("process", Level.WARNING, f"{name} has exited; run 'cilia cluster restart {name}'")
    if silent := [name for name in running if responses and _is_silent(name, responses)]:
        from cilia.cli.localcluster.health import find_problem  # a healthy cluster does not load it

        with ThreadPoolExecutor(len(silent)) as threads:
            problems = threads.map(lambda name: find_problem(state.layout, name, state.processes[name]), silent)
        for name, problem in zip(silent, problems, strict=True):
            if problem:
                yield Check("process", Level.WARNING, f"{name} is running, but unhealthy: {problem}")


def _is_silent(process: str, responses: StatusResponses) -> bool:
    kind, _, name = process.partition("/")
    if kind == "agent":  # an agent that has never connected is not listed
        return all(isinstance(each, Unavailable) for node, each in responses.agents.items() if node == name)
    ending = name.removeprefix("control-plane")  # that process runs the replicas with its number
    replicas = (each.replica for some in responses.replicas.values() for each in some)
    return kind == "service" and not any(each.endswith(ending) for each in replicas)
