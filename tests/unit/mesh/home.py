"""Builds the records of an exporting cluster and its remote clusters, for the mesh tests."""

import msgspec

from cilia.contracts.identities import Numbering
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical, workload
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.tables import Endpoint, Node, Pool

WEB, DB = Identity((1 << 16) + 256), Identity((1 << 16) + 257)
encode = msgspec.json.encode


def claims(name: str, number: int, *pods: str, nodes: str = "192.0.0.0/16", routing: str = "native") -> Membership:
    """Return the claims of a cluster, by default with pods in ``10.<number>.0.0/16``."""
    return Membership(name, Numbering(number), pods or (f"10.{number}.0.0/16",), (nodes,), routing)


def remote(name: str, number: int, *pods: str) -> Remote:
    """Return a connection to a cluster where nobody answers."""
    return Remote(claims(name, number, *pods), ("127.0.0.1:1",))


def node(name: str, number: int = 1, routing: str = "native", *addresses: str) -> bytes:
    """Return a node that has labels."""
    block = f"10.1.{number}.0/24"
    return encode(Node(NodeName(name), f"192.0.2.{number}", "", ("zone=a",), (block,), addresses, routing=routing))


def labels(namespace: str, app: str) -> bytes:
    """Return the canonical labels of a workload."""
    return canonical(workload(namespace, {"app": app})).encode()


def endpoint(number: int, identity: int) -> bytes:
    """Return a pod of the node n1."""
    return encode(
        Endpoint(NodeName("n1"), EndpointId(number), Identity(identity), f"10.1.{1 + number // 256}.{number % 256}")
    )


def home(keys: Keys) -> dict[str, bytes]:
    """Return a cluster of the id 1, with the pods shop/web at 10.1.1.1 and vault/db at 10.1.1.2."""
    return {
        keys.numbering: encode(Numbering(1)),
        keys.pool("default"): encode(Pool("10.1.0.0/16", 24)),
        keys.nodes + "n1": node("n1"),
        keys.identity(WEB): labels("shop", "web"),
        keys.identity(DB): labels("vault", "db"),
        keys.endpoints + "n1/1": endpoint(1, WEB),
        keys.endpoints + "n1/2": endpoint(2, DB),
    }
