"""``cilia trace``: shows packet drops anywhere in the kernel, using
``cilia/kernel/datapath/drops``.
"""

import argparse
import asyncio
import os
from contextlib import aclosing
from typing import Final

from cilia.cli.commands.arguments import (
    Parsers,
    add_namespace,
    add_output,
    add_seconds,
    leaf_command,
    parse_count,
    qualify,
)
from cilia.cli.commands.output import hint_if_slow, inform, say
from cilia.cli.commands.session import with_session
from cilia.cli.commands.trace.tracer import trace_drops
from cilia.client.flows.descriptions import format_clock, with_port
from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.contracts.kernel_drops import AGENT_ENDPOINT_PLACE, EndpointPlace, KernelDrop
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.net.netns import boot_id

BPF_DROP_REASONS: Final = ("TC_INGRESS", "TC_EGRESS")
"""The kernel's drop reasons for packets that Cilia's data plane drops."""


# ``cilia trace``: shows where the kernel drops a pod's packets, inside or outside Cilia.


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "trace",
        with_session(trace),
        "  cilia trace shop/db\n  cilia trace -n shop db --count 1 --timeout 30 -o json\n\n"
        "Run this as root on the pod's node. It needs bcc (python3-bpfcc).\n",
    )
    parser.add_argument("name", metavar="POD", help="pod to trace, as [namespace/]name")
    add_namespace(parser)
    parser.add_argument("--count", type=parse_count, metavar="N", help="exit after N lines")
    add_seconds(parser, "--timeout", None, "exit after this time; exit code 3 if --count is not reached")
    add_output(parser, KernelDrop)


async def trace(arguments: argparse.Namespace, session: Session) -> int:
    """Print drops until interrupted, or until ``--count`` or ``--timeout`` is reached."""
    pod = qualify(arguments, arguments.name)
    printed, has_hinted = 0, False
    async with aclosing(trace_drops(await _locate_pod(session, pod))) as checks:
        with hint_if_slow("compiling the probe"):
            await anext(checks)
        session.reporter.listening()
        try:
            async with asyncio.timeout(arguments.timeout):
                async for drop in (drop async for drops in checks for drop in drops):
                    if arguments.output.is_data:
                        arguments.output.item(drop)
                    else:
                        say(describe_drop(drop))
                    if drop.reason in BPF_DROP_REASONS and not (drop.is_in_pod or has_hinted):
                        inform(
                            f"{drop.reason} means that Cilia's data plane dropped the packet; to see why, "
                            f"run:\n    cilia monitor --drops --pod {pod}"
                        )
                        has_hinted = True
                    if (printed := printed + 1) == arguments.count:
                        break
        except TimeoutError:
            return 3 if arguments.count else 0
    return 0


async def _locate_pod(session: Session, pod: str) -> EndpointPlace:
    """Return the network namespaces, link and addresses of a pod on this machine.

    Raises:
        Failure: The pod is on another machine, or the user is not root.
    """
    node, reference = await session.find_endpoint(pod)
    place = await session.call_node(node, AGENT_ENDPOINT_PLACE, reference)
    if place.boot_id != boot_id():
        raise BadInput(pod, f"is on {node}, which is another machine; run 'cilia trace' there")
    if os.geteuid():
        raise Failure("tracing the kernel needs root")
    return place


def describe_drop(drop: KernelDrop) -> str:
    """Return a group of identical drops as one line."""
    where = f"{drop.reason} in {drop.function} ({'pod' if drop.is_in_pod else 'node'})"
    ends = f" {with_port(drop.source, drop.source_port)} -> {with_port(drop.destination, drop.destination_port)}"
    packets = count(drop.packets, f"{drop.protocol.upper() or 'other'} packet")
    return f"{format_clock(drop)} {where}: {packets}{ends if drop.protocol else ''}"
