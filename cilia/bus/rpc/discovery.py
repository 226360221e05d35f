"""Answers NATS' service discovery for one replica (:mod:`cilia.contracts.discovery`)."""

import logging
import re
from datetime import UTC, datetime

import msgspec
from nats.aio.msg import Msg

from cilia import __version__
from cilia.bus import Bus
from cilia.bus.rpc.calls import ServedCall, served_calls
from cilia.contracts.discovery import (
    DiscoveredCall,
    DiscoveredCallStats,
    DiscoveryInfo,
    DiscoveryPing,
    DiscoveryStats,
    discovery_subjects,
    service_name,
)
from cilia.contracts.permissions import is_inbox
from cilia.runtime.errors import Unavailable

log = logging.getLogger(__name__)


class DiscoveryResponder:
    """Describes a replica and the calls on its connection. The supervisor runs ``run``."""

    def __init__(self, bus: Bus, component: str, *, cluster: str, replica: str) -> None:
        self._bus = bus
        self._component = component
        self._id = re.sub(r"[^A-Za-z0-9-]", "_", f"{cluster}_{replica}")
        self._metadata = {"cluster": cluster, "component": component, "replica": replica}
        self._description = f"The {component} component of the Cilia cluster {cluster}"
        self._started = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    async def run(self) -> None:
        """Answer until cancelled."""
        await self._bus.serve(dict.fromkeys(discovery_subjects(self._component, self._id), self._respond), queue="")

    async def _respond(self, request: Msg) -> None:
        if is_inbox(request.reply) and (response := self._describe(request.subject.split(".")[1])):
            try:
                await self._bus.publish(request.reply, msgspec.json.encode(response))
            except Unavailable as error:
                log.debug("failed to respond to service discovery: %s", error)

    def _describe(self, verb: str) -> DiscoveryPing | None:
        kind = f"io.nats.micro.v1.{verb.lower()}_response"
        common = kind, service_name(self._component), self._id, __version__, self._metadata
        match verb:
            case "PING":
                return DiscoveryPing(*common)
            case "INFO":
                calls = tuple(DiscoveredCall(each.name, each.subject, each.queue) for each in self._public_calls())
                return DiscoveryInfo(*common, self._description, calls)
            case "STATS":
                return DiscoveryStats(*common, self._started, tuple(map(_read_stats, self._public_calls())))
        return None

    def _public_calls(self) -> list[ServedCall]:
        """Return the served calls, except those that hubble's replicas send to each other."""
        prefix = self._bus.subjects.request(self._component, "")
        public = (each for each in served_calls(self._bus) if each.subject.startswith(prefix))
        return sorted(public, key=lambda each: each.subject)


def _read_stats(call: ServedCall) -> DiscoveredCallStats:
    return DiscoveredCallStats(
        name=call.name,
        subject=call.subject,
        queue_group=call.queue,
        num_requests=call.requests,
        num_errors=call.errors,
        last_error=call.last_error,
        processing_time=call.processing_ns,
        average_processing_time=call.processing_ns // max(call.requests, 1),
    )
