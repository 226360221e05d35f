"""``cilia node check``: whether this host can be a node, and what to change if not."""

import argparse
import asyncio
import os
import subprocess
import sys
from ipaddress import ip_network
from pathlib import Path
from typing import Final

import msgspec

from cilia.cli.commands.admin.cleanup import CONFIG
from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, command
from cilia.cli.commands.output import hint_if_slow, inform, say
from cilia.cli.localcluster.discovery import require_root
from cilia.client.formatting import count
from cilia.contracts.host_checks import HostFinding, HostVerdict
from cilia.contracts.principals import Role
from cilia.runtime.errors import Failure
from cilia.store.kvstore import EtcdConfig, NotAuthorised, connect_kvstore

_CHECKS_MODULE: Final = "services.agent.programs.preflight"
"""The agent's module for the checks. It runs as a subprocess, because the CLI must not import a
component.
"""
SUPPORTED_ETCD: Final = ("3.4.", "3.5.", "3.6.")


def parse_network(text: str) -> str:
    """Read a network in CIDR notation."""
    try:
        return str(ip_network(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def add_subcommand(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands,
        "check",
        check,
        "check that this host can be a node, before or after installation, and suggest fixes",
        "  cilia node check --network 10.244.0.0/16 --network 10.96.0.0/16\n"
        "  cilia node check --config agent.toml --etcd 10.0.0.1:2379\n",
    )
    parser.add_argument("--config", metavar="FILE", help=f"agent configuration file (default {CONFIG}, if it exists)")
    add_repeatable(
        parser,
        "--network",
        dest="networks",
        type=parse_network,
        metavar="CIDR",
        help="a pod or Service network of the cluster; repeatable",
    )
    parser.add_argument("--etcd", metavar="HOST:PORT", help="also check the etcd server at this address")
    parser.add_argument("--directory", type=Path, help="credentials for etcd, from 'cilia pki' (default: $CILIA_PKI)")
    add_output(parser, list[HostFinding])


def check(arguments: argparse.Namespace) -> int:
    """Print the findings; return 1 if one of them is a problem."""
    require_root("node check")
    config = arguments.config or os.environ.get("CILIA_CONFIG") or (CONFIG.exists() and CONFIG)
    given = {"config": config, "nats-urls": arguments.nats, "nats-tls": arguments.tls, "cluster": arguments.cluster}
    flags = [f"--{name}={value}" for name, value in given.items() if value]
    with hint_if_slow("checking this host"):
        program = [sys.executable, "-P", "-m", _CHECKS_MODULE, ",".join(arguments.networks), *flags]
        done = subprocess.run(program, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False)
        if done.returncode:
            return max(done.returncode, 1)
        findings = [*msgspec.json.decode(done.stdout, type=list[HostFinding]), asyncio.run(_check_etcd(arguments))]
    verdicts = [finding.verdict for finding in findings]
    problems, warnings = verdicts.count(HostVerdict.PROBLEM), verdicts.count(HostVerdict.WARNING)
    if arguments.output.is_data:
        arguments.output.data(findings)
    else:
        for finding in findings:
            say(f"{finding.verdict:<8} {finding.check}: {finding.found}")
            if finding.advice:
                say(f"{'':<8} -> {finding.advice}")
        inform(f"{count(problems, 'problem')}, {count(warnings, 'warning')}")
    return int(problems > 0)


async def _check_etcd(arguments: argparse.Namespace) -> HostFinding:
    if not arguments.etcd:
        return HostFinding.skipped("etcd", "no etcd address was given; agents do not need to reach etcd", "pass --etcd")
    directory = arguments.directory or os.environ.get("CILIA_PKI")
    config = EtcdConfig(endpoints=(arguments.etcd,), tls=Path(directory, Role.KEEPER) if directory else None)
    try:
        async with connect_kvstore(config) as etcd:
            version, _ = await etcd.status()
    except NotAuthorised as error:
        return HostFinding.skipped(
            "etcd", f"etcd responds, but does not report its version: {error}", "pass --directory"
        )
    except Failure as error:
        return HostFinding.problem("etcd", str(error), "check --etcd, the credentials and the firewalls")
    if not version.startswith(SUPPORTED_ETCD):
        return HostFinding.warning("etcd", f"Cilia is not tested with etcd {version}", "use etcd 3.4, 3.5 or 3.6")
    return HostFinding.ok("etcd", f"etcd {version} responds")
