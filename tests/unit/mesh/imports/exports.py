"""Rows as remote clusters export them: b has id 2, pods in 10.2/16, nodes in a shared network."""

from typing import Any

import msgspec

from cilia.contracts.identities import Numbering
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.mesh import Membership, SharedBackend
from cilia.contracts.tables import Endpoint, Node
from services.mesh.imports.bounds import ImportBounds

Row = tuple[str, bytes]
ROUTING = "vxlan:8472"


def membership(name: str = "b", **changes: Any) -> Membership:
    """Return the claims of the cluster a, b, c, ..."""
    number = ord(name) - ord("a") + 1
    pods, nodes = (f"10.{number}.0.0/16", f"fd00:{number}::/48"), ("192.168.0.0/16", "fd99::/48")
    return msgspec.structs.replace(Membership(name, Numbering(number), pods, nodes, ROUTING), **changes)


BOUNDS = ImportBounds(membership(), ROUTING)
FIRST = membership().numbering.numbers.start
UNKNOWN = f"identities/{membership().numbering.unknown_pod}"


def node(number: int = 1, **changes: Any) -> Row:
    """Return a node of b, with the block 10.2.<number>.0/24."""
    row = Node(NodeName(f"n{number}"), f"192.168.2.{number}", pod_cidrs=(f"10.2.{number}.0/24",), routing=ROUTING)
    return f"nodes/n{number}", msgspec.json.encode(msgspec.structs.replace(row, **changes))


def identity(number: int = 0, labels: str = "k8s:app=web;") -> Row:
    """Return one of b's identities, counted from its first."""
    return f"identities/{FIRST + number}", labels.encode()


def endpoint(number: int = 5, on: int = 1, of: int = 0, **changes: Any) -> Row:
    """Return a pod on a node, of an identity."""
    row = Endpoint(NodeName(f"n{on}"), EndpointId(number), Identity(FIRST + of), f"10.2.{on}.{number % 256}")
    return f"endpoints/n{on}/{number}", msgspec.json.encode(msgspec.structs.replace(row, **changes))


def backend(at: str = "10.2.1.5", **changes: Any) -> Row:
    """Return a backend of shop/web."""
    row = SharedBackend("shop/web", at, (("http", 6, 8080),))
    return f"backends/shop/web/{at}", msgspec.json.encode(msgspec.structs.replace(row, **changes))


def gone(row: Row) -> tuple[str, None]:
    """Return the removal of a row."""
    return row[0], None


def keys_of(*rows: Row) -> set[str]:
    """Return the keys of rows."""
    return {key for key, _ in rows}


SMALL = (node(), identity(), endpoint(), backend())
"""An export with a row of each kind."""
