"""Passes DNS messages to the BPF program ``inspect_dns``, to apply policy and learn addresses."""

import fcntl
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi.enums import DnsLimit, DnsOutcome
from cilia.abi.structs import DnsRequest
from cilia.kernel.datapath.errors import NotPinned
from cilia.kernel.datapath.programs import Program
from cilia.model.dns.message import CLASS_IN, MalformedMessage, Message, Record, RecordType, build, parse_partial
from services.dns.proxy.sockets import Flow

PROGRAM: Final = "inspect_dns"
_AAAA_RECORD_BYTES: Final = 28
_MAX_TTL: Final = (1 << 31) - 1
_MAX_LATENCY_US: Final = (1 << 32) - 1


class PinnedProgram:
    """The program at a pin. Each run opens the pin again, because a new agent replaces it.

    Args:
        lock: Descriptor of a file that all workers share. Runs must not overlap, because they share
            scratch memory, and a stopping worker runs beside its successor.
    """

    def __init__(self, pins: Path, lock: int) -> None:
        self._lock = lock
        self._path = pins / PROGRAM
        self._program = Program.open_pinned(self._path)

    def run(self, request: bytes) -> int:
        """Return the program's result. While the pin is missing, the previous program runs."""
        with suppress(NotPinned):
            previous, self._program = self._program, Program.open_pinned(self._path)
            previous.close()
        fcntl.lockf(self._lock, fcntl.LOCK_EX)
        try:
            return self._program.test_run(request).retval
        finally:
            fcntl.lockf(self._lock, fcntl.LOCK_UN)


class Inspector:
    """Inspects the messages of one connection. Results are values of :class:`DnsOutcome`."""

    def __init__(self, run: Callable[[bytes], int], flow: Flow) -> None:
        self._run = run
        client, server = _pack_address(flow.client), _pack_address(flow.server)
        self._request = DnsRequest(client, server, 0, 0, flow.client_port, flow.server_port, False, False)

    def check_query(self, wire: bytes) -> int:
        """Return the verdict on a query."""
        return self._run(self._request._replace(time_ns=time.monotonic_ns()).pack() + wire[: DnsLimit.BYTES])

    def is_still_allowed(self, wire: bytes) -> bool:
        """Check a query again. Only a denial produces a flow event."""
        request = self._request._replace(time_ns=time.monotonic_ns(), is_continued=True)
        return self._run(request.pack() + wire) in (DnsOutcome.QUERY, DnsOutcome.AUDITED)

    def learn_answer(self, wire: bytes, requested_ns: int) -> int:
        """Learn an answer's addresses. The result is ANSWER only if all of them were learnt."""
        now = time.monotonic_ns()
        latency_us = min((now - requested_ns) // 1000, _MAX_LATENCY_US)
        request = self._request._replace(time_ns=now, latency_us=latency_us, is_answer=True)
        fits = len(wire) <= DnsLimit.BYTES and count_answers(wire) <= DnsLimit.RECORDS
        if fits and (outcome := self._run(request.pack() + wire)) != DnsOutcome.TOO_LONG:
            return outcome
        try:
            for index, part in enumerate(split_answer(wire)):
                if (outcome := self._run(request._replace(is_continued=index > 0).pack() + part)) != DnsOutcome.ANSWER:
                    return outcome
        except MalformedMessage:
            self.count_malformed()
            return DnsOutcome.MALFORMED
        return DnsOutcome.ANSWER

    def count_malformed(self) -> None:
        """Count a malformed message in the kernel's metrics, by passing an empty one."""
        self.check_query(b"")

    def count_unsolicited(self) -> None:
        """Count an unsolicited answer in the kernel's metrics, by naming no known connection."""
        self._run(self._request._replace(client_port=0, server_port=0, is_answer=True).pack())


def count_answers(wire: bytes) -> int:
    """Return the number of records in the answer section, as the header states it."""
    return int.from_bytes(wire[6:8])


def split_answer(wire: bytes) -> Iterator[bytes]:
    """Yield messages within :class:`DnsLimit` that carry the addresses of a long answer.

    Each part has the lowest TTL of the answer. It repeats the CNAME chain if that is short, so
    that the event shows it. Otherwise the addresses are given the question's name.

    Raises:
        MalformedMessage: The answer section cannot be read.
    """
    answer = parse_partial(wire)
    if len(answer.answers) != count_answers(wire):
        raise MalformedMessage("the answer section of the DNS response is invalid")
    chain, addresses = _follow_chain(answer)
    # A TTL with the highest bit set counts as 0 (RFC 2181, section 8).
    ttl = min((record.ttl if record.ttl <= _MAX_TTL else 0 for record in chain + addresses), default=0)
    head = Message(answer.id, answer.flags, answer.question, tuple(chain))
    if len(chain) >= DnsLimit.ALIASES or len(build(head)) > DnsLimit.BYTES // 2:
        head = head._replace(answers=())
    owner = head.answers[-1].data if head.answers else answer.question.name
    step = (DnsLimit.BYTES - len(build(head)) - len(owner)) // _AAAA_RECORD_BYTES
    for first in range(0, len(addresses) or 1, step):
        records = (Record(owner, record.type, ttl, record.data) for record in addresses[first : first + step])
        yield build(head._replace(answers=(*head.answers, *records)))


def _follow_chain(answer: Message) -> tuple[list[Record], list[Record]]:
    """Return the CNAME records that start at the question, and the addresses of their names."""
    aliases = {
        record.name.lower(): record
        for record in reversed(answer.answers)
        if record.type == RecordType.CNAME and record.dns_class == CLASS_IN
    }
    name = answer.question.name.lower()
    chain, names = [], {name}
    while alias := aliases.pop(name, None):
        chain.append(alias)
        names.add(name := alias.data.lower())
    return chain, [record for record in answer.answers if record.is_address and record.name.lower() in names]


def _pack_address(address: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6, address if ":" in address else f"::ffff:{address}")
