"""Decides whether to forward, reject or drop each DNS message of a proxied TCP connection.

It matches responses to open queries, and uses no socket.
"""

import struct
import time
from collections import deque
from typing import Final, NamedTuple

from cilia.abi.enums import DnsOutcome
from cilia.model.dns import message as codec
from cilia.model.dns.message import HEADER_BYTES, MalformedMessage, Message, Question, Rcode, RecordType
from services.dns.proxy.inspector import Inspector, count_answers

MAX_OPEN_QUERIES: Final = 128
"""With this many unanswered queries, the proxy stops reading from the connection."""
_MAX_PARSED_BYTES: Final = 1024
"""A query is read only for its question and its OPT record."""
_HEADER: Final = struct.Struct("!3H6x")  # ID, flags, number of questions


class _OpenQuery(NamedTuple):
    message: Message
    asked_ns: int


class Session:
    """The open queries of a connection.

    Both methods raise ConnectionAbortedError if the connection cannot continue.
    """

    def __init__(self, inspector: Inspector, denial_rcode: int) -> None:
        self._inspector = inspector
        self._denial_rcode = denial_rcode
        self._open: list[_OpenQuery] = []
        self._transfers: deque[Message] = deque(maxlen=MAX_OPEN_QUERIES)
        """Queries for zone transfers, which may get any number of further messages."""

    @property
    def has_capacity(self) -> bool:
        """True if another query may be read."""
        return len(self._open) < MAX_OPEN_QUERIES

    @property
    def expects_answers(self) -> bool:
        """True if the server may still send a message for the pod."""
        return bool(self._open or self._transfers)

    def handle_query(self, wire: bytes) -> bytes | None:
        """Return the proxy's own response to a query, or None if the query may go to the server."""
        try:
            query = codec.parse_partial(wire[:_MAX_PARSED_BYTES])
        except MalformedMessage:
            self._inspector.count_malformed()
            if len(wire) < HEADER_BYTES:
                raise ConnectionAbortedError("the pod sent a message without a DNS header") from None
            message_id, flags, _ = _HEADER.unpack_from(wire)
            return _HEADER.pack(message_id, codec.RESPONSE | flags & codec.OPCODE | Rcode.FORMERR, 0)
        outcome = _require_flow(self._inspector.check_query(wire))
        if outcome in (DnsOutcome.QUERY, DnsOutcome.AUDITED):
            edns = (query.edns._replace(data=b""),) if query.edns else ()
            kept = Message(query.id, query.flags, query.question, additionals=edns)
            self._open.append(_OpenQuery(kept, time.monotonic_ns()))
            return None
        rcodes: dict[int, int] = {DnsOutcome.DENIED: self._denial_rcode, DnsOutcome.MALFORMED: Rcode.FORMERR}
        return codec.build(codec.make_response(query, rcodes.get(outcome, Rcode.SERVFAIL)))

    def handle_answer(self, wire: bytes) -> bytes | None:
        """Learn from a server's message. Return the message for the pod, or None to drop it."""
        try:
            message_id, flags, questions = _HEADER.unpack_from(wire)
            question = codec.parse_head(wire)[2] if questions else None
        except (MalformedMessage, struct.error):
            self._inspector.count_malformed()
            raise ConnectionAbortedError("the DNS server sent a malformed message") from None
        if flags & codec.RESPONSE:
            for index, query in enumerate(self._open):
                if _matches_query(query.message, message_id, question):
                    return self._learn_addresses(self._open.pop(index), wire, flags, has_question=bool(questions))
            if transfer := next((each for each in self._transfers if _matches_query(each, message_id, question)), None):
                if not self._inspector.is_still_allowed(codec.build(transfer)):
                    raise ConnectionAbortedError("the policy has stopped allowing this zone transfer")
                return wire
        self._inspector.count_unsolicited()
        return None

    def _learn_addresses(self, open_query: _OpenQuery, wire: bytes, flags: int, *, has_question: bool) -> bytes:
        query, inspected = open_query.message, wire
        if is_transfer := query.question.type in (RecordType.AXFR, RecordType.IXFR):
            self._transfers.append(query)
        # No addresses are learnt from a zone transfer, and an error may lack the question. Both
        # still produce a flow event.
        if is_transfer or not (has_question or count_answers(wire)):
            inspected = codec.build(Message(query.id, flags, query.question))
        if _require_flow(self._inspector.learn_answer(inspected, open_query.asked_ns)) == DnsOutcome.ANSWER:
            return wire
        return codec.build(codec.make_response(query, Rcode.SERVFAIL))


def _matches_query(query: Message, message_id: int, question: Question | None) -> bool:
    """Return True if a response with this ID and question belongs to a query (RFC 7766, 7)."""
    if query.id != message_id:
        return False
    requested = query.question
    return question is None or (question.name.lower(), question[1:]) == (requested.name.lower(), requested[1:])


def _require_flow(outcome: int) -> int:
    if outcome == DnsOutcome.UNSOLICITED:
        raise ConnectionAbortedError("the BPF programs have no record of this proxied DNS connection")
    return outcome
