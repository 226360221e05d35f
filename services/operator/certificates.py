"""Collects the expiry times of the certificates that components, agents and servers use."""

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from cilia.bus import Bus
from cilia.concurrency.backoff import Backoff
from cilia.concurrency.pace import Pace
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty, OwnCertificate
from cilia.contracts.principals import OPTIONAL, SERVICES, Principal, Role
from cilia.errors import Failure, NoResponders, Refused, Unavailable
from cilia.net.tls import Credentials
from cilia.owner.config import OwnerConfig
from cilia.pki.authority import expiry
from cilia.rpc.fanout import Fanout

log = logging.getLogger(__name__)

ASK_SECONDS: Final = 600.0
"""Time for which what was heard counts."""
ANSWER_SECONDS: Final = 3.0
AGENTS_PER_ROUND: Final = 1000
"""Agents that one round asks, at once. Those that have been due for longest go first."""

Way = Callable[[], Awaitable[str]]
"""Gives the PEM of a certificate; empty: there is none."""


@dataclass(slots=True)
class _Question:
    """Time at which a principal is asked next: soon if it didn't answer, for it may be starting."""

    due: float
    backoff: Backoff = field(default_factory=lambda: Backoff(1.0, ASK_SECONDS))


class Certificates:
    """Ends of certificates, by principal; of who doesn't answer, as it was heard last."""

    def __init__(self, bus: Bus, config: OwnerConfig, clock: Callable[[], float]) -> None:
        self._bus = bus
        self._config = config
        self._clock = clock
        self._questions: dict[str, _Question] = {}
        self._ends: dict[str, datetime] = {}
        self._absent: set[str] = set()
        """Optional components whose absence has been logged."""

    @property
    def seconds_left(self) -> float:
        """Time until the first ends; infinite where none is known."""
        return min(((end - datetime.now(UTC)).total_seconds() for end in self._ends.values()), default=float("inf"))

    async def ends(self, nodes: Iterable[str]) -> Mapping[str, datetime]:
        """Return the end of each; without TLS there are none."""
        if self._config.nats.credentials is None:
            return {}
        ways, agents = self._ways(), {str(Principal(Role.AGENT, node)): NodeName(node) for node in nodes}
        now = self._clock()
        self._questions = {name: self._questions.get(name) or _Question(now) for name in (*ways, *agents)}
        self._ends = {name: end for name, end in self._ends.items() if name in self._questions}
        due = {name: question.due for name, question in self._questions.items() if question.due <= now}
        first = sorted(due.keys() & agents.keys(), key=due.__getitem__)[:AGENTS_PER_ROUND]
        await asyncio.gather(
            self._ask_agents({agents[name]: name for name in first}),
            *(self._learn(name, way) for name, way in ways.items() if name in due),
        )
        return self._ends

    def _ways(self) -> Mapping[str, Way]:
        """Return how to learn the certificate of each component and server."""
        request = self._bus.subjects.request
        return {
            **{str(role): partial(self._ask, request(role, "certificate")) for role in (*SERVICES, *OPTIONAL)},
            Role.NATS: partial(self._shake_hands, self._config.nats.urls[0]),
            Role.ETCD: partial(self._shake_hands, f"//{self._config.etcd.endpoints[0]}"),
        }

    async def _ask_agents(self, principals: Mapping[NodeName, str]) -> None:
        answers = await Fanout(self._bus, "certificate", Empty(), OwnCertificate).ask(principals, ANSWER_SECONDS)
        pace = Pace()
        for node, answer in answers.items():
            if isinstance(answer, Failure):
                self._retry(principals[node], answer)
            else:
                self._record(principals[node], answer.pem)
            await pace.keep()

    async def _learn(self, name: str, way: Way) -> None:
        try:
            self._record(name, await way())
        except (Refused, Unavailable, OSError, ValueError) as error:  # a timeout is an OSError
            self._retry(name, error)

    def _record(self, name: str, pem: str) -> None:
        try:
            if pem:
                self._ends[name] = expiry(pem.encode())
        except ValueError as error:
            self._retry(name, error)
        else:
            self._questions[name] = _Question(self._clock() + ASK_SECONDS)

    def _retry(self, name: str, error: Exception) -> None:
        self._log_failure(name, error)
        question = self._questions[name]
        question.due = self._clock() + question.backoff.next_seconds()

    def _log_failure(self, name: str, error: Exception) -> None:
        """Log a failure. An optional component that was never seen is mentioned only once."""
        if name not in OPTIONAL or name in self._ends or not isinstance(error, NoResponders):
            log.info("failed to read the certificate of %s: %s", name, error)
        elif name not in self._absent:
            self._absent.add(name)
            log.info("the optional component %s is not running; its certificate is checked once it runs", name)

    async def _ask(self, subject: str) -> str:
        return (await self._bus.request(subject, Empty(), OwnCertificate, timeout=ANSWER_SECONDS)).pem

    async def _shake_hands(self, url: str) -> str:
        """Return the certificate that a server shows."""
        assert self._config.nats.credentials is not None
        server, context = urlsplit(url), Credentials(self._config.nats.credentials).context()
        async with asyncio.timeout(ANSWER_SECONDS):
            _, writer = await asyncio.open_connection(server.hostname, server.port, ssl=context)
            writer.close()
            return ssl.DER_cert_to_PEM_cert(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))
