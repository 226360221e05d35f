"""Collects the expiry times of the certificates that components, agents and servers use."""

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.principals import OPTIONAL, SERVICES, Principal, Role
from cilia.contracts.replicas import PROCESS_CERTIFICATE
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Failure, NoResponders, Refused, Unavailable
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.authority import expiry
from cilia.runtime.pki.renewal import is_overdue
from services.operator.config import Config

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 600.0
"""Interval at which each certificate is fetched again, unless it expires soon."""
OVERDUE_POLL_SECONDS: Final = 60.0
RESPONSE_SECONDS: Final = 3.0
AGENTS_PER_ROUND: Final = 1000
"""Maximum number of agents that one round polls concurrently. The most overdue go first."""

Fetcher = Callable[[], Awaitable[str]]
"""Fetches a certificate in PEM format; empty if there is none."""


@dataclass(slots=True)
class _PollSchedule:
    """When to poll a principal next. A failure is retried soon, because it may be starting up."""

    due: float
    backoff: Backoff = field(default_factory=lambda: Backoff(1.0, POLL_SECONDS))


class Certificates:
    """The certificate expiry of each principal. An unresponsive principal keeps its last value."""

    def __init__(self, bus: Bus, config: Config, clock: Callable[[], float]) -> None:
        self._bus = bus
        self._config = config
        self._clock = clock
        self._polls: dict[str, _PollSchedule] = {}
        self._ends: dict[str, datetime] = {}
        self._overdue: set[str] = set()
        self._absent: set[str] = set()
        """Optional components whose absence has been logged."""

    @property
    def seconds_left(self) -> float:
        """Seconds until the earliest expiry; infinite if none is known."""
        return min(((end - datetime.now(UTC)).total_seconds() for end in self._ends.values()), default=float("inf"))

    @property
    def overdue(self) -> Set[str]:
        """The principals whose certificates should have been renewed."""
        return self._overdue

    async def poll_expiries(self, nodes: Iterable[str]) -> Mapping[str, datetime]:
        """Poll the principals that are due, and return all expiry times. Empty without TLS."""
        if self._config.nats.credentials is None:
            return {}
        fetchers, agents = self._fetchers(), {str(Principal(Role.AGENT, node)): NodeName(node) for node in nodes}
        now = self._clock()
        self._polls = {name: self._polls.get(name) or _PollSchedule(now) for name in (*fetchers, *agents)}
        self._ends = {name: end for name, end in self._ends.items() if name in self._polls}
        self._overdue &= self._ends.keys()
        due = {name: poll.due for name, poll in self._polls.items() if poll.due <= now}
        first = sorted(due.keys() & agents.keys(), key=due.__getitem__)[:AGENTS_PER_ROUND]
        await asyncio.gather(
            self._poll_agents({agents[name]: name for name in first}),
            *(self._fetch_expiry(name, fetcher) for name, fetcher in fetchers.items() if name in due),
        )
        return self._ends

    def _fetchers(self) -> Mapping[str, Fetcher]:
        """Return the function that fetches the certificate of each component and server."""
        members = self._config.etcd.current_endpoints()
        return {
            **{str(role): partial(self._request_certificate, role) for role in (*SERVICES, *OPTIONAL)},
            Role.NATS: partial(self._fetch_tls_certificate, self._config.nats.current_urls()),
            Role.ETCD: partial(self._fetch_tls_certificate, [f"//{each}" for each in members]),
        }

    async def _poll_agents(self, principals: Mapping[NodeName, str]) -> None:
        responses = await Fanout(self._bus, PROCESS_CERTIFICATE, Empty()).gather(principals, RESPONSE_SECONDS)
        time_slice = TimeSlice()
        for node, response in responses.items():
            if isinstance(response, Failure):
                self._retry(principals[node], response)
            else:
                self._record_expiry(principals[node], response.pem)
            await time_slice.maybe_yield()

    async def _fetch_expiry(self, name: str, fetcher: Fetcher) -> None:
        try:
            self._record_expiry(name, await fetcher())
        except (Refused, Unavailable, OSError, ValueError) as error:  # a timeout is an OSError
            self._retry(name, error)

    def _record_expiry(self, name: str, pem: str) -> None:
        try:
            if pem:
                self._ends[name] = expiry(pem.encode())
                (self._overdue.add if is_overdue(pem.encode(), datetime.now(UTC)) else self._overdue.discard)(name)
        except ValueError as error:
            self._retry(name, error)
        else:
            soon = datetime.now(UTC) + timedelta(days=self._config.certificate_days)
            has_warning = self._ends.get(name, soon) < soon  # it must end in the round after the renewal
            seconds = OVERDUE_POLL_SECONDS if name in self._overdue else POLL_SECONDS
            self._polls[name] = _PollSchedule(self._clock() + (0 if has_warning else seconds))

    def _retry(self, name: str, error: Exception) -> None:
        self._log_failure(name, error)
        poll = self._polls[name]
        poll.due = self._clock() + poll.backoff.next_seconds()

    def _log_failure(self, name: str, error: Exception) -> None:
        """Log a failure. An optional component that was never seen is mentioned only once."""
        if name not in OPTIONAL or name in self._ends or not isinstance(error, NoResponders):
            log.info("failed to read the certificate of %s: %s", name, error)
        elif name not in self._absent:
            self._absent.add(name)
            log.info("the optional component %s is not running; its certificate is checked once it runs", name)

    async def _request_certificate(self, role: Role) -> str:
        return (await self._bus.call(PROCESS_CERTIFICATE.of(role), Empty(), timeout=RESPONSE_SECONDS)).pem

    async def _fetch_tls_certificate(self, urls: Sequence[str]) -> str:
        """Return the servers' certificate that expires first. Each machine renews its own copy."""
        if not urls:
            raise Unavailable("the server", "the servers file does not list it")
        results = await asyncio.gather(*map(self._handshake, urls), return_exceptions=True)
        if shown := [each for each in results if isinstance(each, str)]:
            return min(shown, key=lambda pem: expiry(pem.encode()))
        raise next(each for each in results if isinstance(each, BaseException))

    async def _handshake(self, url: str) -> str:
        assert self._config.nats.credentials is not None
        server, context = urlsplit(url), Credentials(self._config.nats.credentials).context()
        async with asyncio.timeout(RESPONSE_SECONDS):
            _, writer = await asyncio.open_connection(server.hostname, server.port, ssl=context)
            writer.close()
            return ssl.DER_cert_to_PEM_cert(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))
