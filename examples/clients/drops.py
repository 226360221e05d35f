"""Prints an alert for each dropped packet: python drops.py"""

import asyncio

from cilia.client.api import connect
from cilia.contracts.flow_events import FlowFilter, FlowVerdict


async def main() -> None:
    async with connect() as client:
        async for flow in client.flows(FlowFilter(verdicts=(FlowVerdict.DROPPED,))):
            ends = f"{flow.source_endpoint or flow.source} -> {flow.destination_endpoint or flow.destination}"
            print(f"ALERT {flow.node}#{flow.sequence} {ends}:{flow.destination_port} {flow.reason}", flush=True)


asyncio.run(main())
