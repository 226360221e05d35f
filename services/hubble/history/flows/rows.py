"""Encodes flows as SQLite rows. Values that many flows share are stored only once. No I/O."""

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, Totals
from services.hubble.history.database import to_json

TERM_BYTES: Final = "2 * length(CAST({} AS BLOB))"
"""SQL expression for the size of a stored peer or context, including its index entry."""
SCHEMA: Final = f"""
CREATE TABLE IF NOT EXISTS archive (since INTEGER, serial INTEGER);  -- one row
CREATE TABLE IF NOT EXISTS terms (
    id INTEGER PRIMARY KEY, json TEXT UNIQUE, uses INTEGER DEFAULT 0,
    node INTEGER  -- the node that first used it; its size counts against that node
);
CREATE TABLE IF NOT EXISTS nodes (
    id INTEGER PRIMARY KEY, name TEXT UNIQUE,
    weight INTEGER DEFAULT 0,  -- bytes, roughly, of its flows and terms
    since INTEGER DEFAULT 0    -- its older flows were evicted
);
CREATE TABLE IF NOT EXISTS flows (
    place INTEGER,   -- its time, or a few ns more where a node gave several flows the same
    serial INTEGER, node INTEGER, is_record INTEGER,
    context INTEGER, source INTEGER, destination INTEGER,  -- terms
    source_port INTEGER, destination_port INTEGER,
    weight INTEGER,  -- bytes, roughly, without its terms
    numbers TEXT,
    PRIMARY KEY (place, serial)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS gaps (node TEXT, since INTEGER, until INTEGER, PRIMARY KEY (node, since)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS first_flows (node TEXT PRIMARY KEY, place INTEGER) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS added AFTER INSERT ON flows BEGIN
    UPDATE terms SET uses = uses + 1, node = iif(uses, node, new.node)
    WHERE id IN (new.context, new.source, new.destination);
    UPDATE nodes SET weight = weight + new.weight WHERE id = new.node;
END;
CREATE TRIGGER IF NOT EXISTS removed AFTER DELETE ON flows BEGIN
    UPDATE terms SET uses = uses - 1 WHERE id IN (old.context, old.source, old.destination);
    UPDATE nodes SET weight = weight - old.weight WHERE id = old.node;
END;
CREATE TRIGGER IF NOT EXISTS used AFTER UPDATE ON terms WHEN old.uses = 0 BEGIN
    UPDATE nodes SET weight = weight + {TERM_BYTES.format("new.json")} WHERE id = new.node;
END;
CREATE TRIGGER IF NOT EXISTS unused AFTER UPDATE ON terms WHEN new.uses = 0 BEGIN
    UPDATE nodes SET weight = weight - {TERM_BYTES.format("new.json")} WHERE id = new.node;
    DELETE FROM terms WHERE id = new.id;
END;
"""
IS_LAYER7: Final = 2
"""``is_record`` of a DNS or HTTP flow. Queries for packets leave it out."""
CONTEXTS: Final = "terms WHERE json >= '{'"
PEERS: Final = "terms WHERE json < '{'"
"""Contexts are stored as JSON objects, and peers as JSON arrays."""
OWNER_LABEL: Final = "cilia:owner="
"""A peer's owner is stored as its last label: the array has four elements."""


class Peer(NamedTuple):
    """The source or destination of a flow, without its port."""

    address: str = ""
    identity: int = 0
    pod: str = ""
    labels: tuple[str, ...] = ()
    owner: str = ""


class Row(NamedTuple):
    """The columns from which a flow is decoded."""

    place: int
    serial: int
    context: int
    source: int
    destination: int
    source_port: int
    destination_port: int
    numbers: str


_decode_term: Final = msgspec.json.Decoder(Flow | Peer).decode
_decode_numbers: Final = msgspec.json.Decoder(tuple[int, int, int, tuple[int, int, int, int, int, bool] | None]).decode
_NO_PEER: Final = Peer()
_UNSPECIFIED: Final = {4: Peer("0.0.0.0"), 6: Peer("::")}
"""Placeholder sources for contexts, so that a context keeps the IP family of its flows."""


def encode_terms(flow: Flow) -> tuple[str, str, str]:
    """Return a flow's context (all fields without another column), source and destination as
    JSON.
    """
    context = replace(flow, time_ns=0, source_port=0, destination_port=0, sequence=0, bytes=0, totals=None)
    if flow.dns:
        context = replace(context, dns=replace(flow.dns, ttl=0, latency_us=0))
    if flow.http:
        context = replace(context, http=replace(flow.http, latency_us=0))
    source_labels = _with_owner(flow.source_labels, flow.source_owner)
    destination_labels = _with_owner(flow.destination_labels, flow.destination_owner)
    return (
        to_json(between(context, _UNSPECIFIED[flow.family] if flow.source or flow.destination else _NO_PEER, _NO_PEER)),
        to_json((flow.source, flow.source_identity, flow.source_endpoint, source_labels)),
        to_json((flow.destination, flow.destination_identity, flow.destination_endpoint, destination_labels)),
    )


def _with_owner(labels: tuple[str, ...], owner: str) -> tuple[str, ...]:
    return (*labels, OWNER_LABEL + owner) if owner or _ends_with_owner(labels) else labels


def _ends_with_owner(labels: tuple[str, ...]) -> bool:
    return bool(labels) and labels[-1].startswith(OWNER_LABEL)


def decode_term(text: str) -> Flow | Peer:
    """Return a stored context or peer."""
    term: Flow | Peer = _decode_term(text)
    if isinstance(term, Peer) and _ends_with_owner(term.labels):
        return term._replace(labels=term.labels[:-1], owner=term.labels[-1].removeprefix(OWNER_LABEL))
    return term


def encode_numbers(flow: Flow, place: int) -> str:
    """Return as JSON the values that are unique to a flow and that no filter uses."""
    totals = flow.totals and msgspec.structs.astuple(flow.totals)
    if flow.dns:  # it has no totals, so its numbers take their place
        totals = (flow.dns.ttl, flow.dns.latency_us, 0, 0, 0, False)
    elif flow.http:
        totals = (0, flow.http.latency_us, 0, 0, 0, False)
    return to_json((place - flow.time_ns, flow.sequence, flow.bytes, totals))


def decode_flow(row: Row, context: Flow, source: Peer, destination: Peer) -> Flow:
    """Rebuild a flow from its row, context and peers."""
    shift, sequence, size, totals = _decode_numbers(row.numbers)
    if context.dns and totals:
        context, totals = replace(context, dns=replace(context.dns, ttl=totals[0], latency_us=totals[1])), None
    if context.http and totals:
        context, totals = replace(context, http=replace(context.http, latency_us=totals[1])), None
    return replace(
        between(context, source, destination),
        time_ns=row.place - shift,
        source_port=row.source_port,
        destination_port=row.destination_port,
        sequence=sequence,
        bytes=size,
        totals=totals and Totals(*totals),
    )


def between(flow: Flow, source: Peer, destination: Peer) -> Flow:
    """Return a copy of a flow with another source and destination."""
    return replace(
        flow,
        source=source.address,
        source_identity=source.identity,
        source_endpoint=source.pod,
        source_labels=source.labels,
        source_owner=source.owner,
        destination=destination.address,
        destination_identity=destination.identity,
        destination_endpoint=destination.pod,
        destination_labels=destination.labels,
        destination_owner=destination.owner,
    )
