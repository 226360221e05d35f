"""Names the parts that paths depend on, and that faults break. A node of west is ``WEST``."""

from itertools import product

NODES = ("node1", "node2", "node3")
"""The nodes of east. node1 has the clients, no Envoy, and is never replaced."""
EDGE = NODES[1:]
"""The nodes that have the servers, the gateway's replicas and the egress gateways."""
WEST = "west"
TRUNK = "the link between the clusters"
NEXT_HOP = "the router's choice of a node for an open connection"


def machine(node):
    """A node with its pods."""
    return f"{node}'s machine"


def share(node):
    """What a node serves together with others, until the others take it over."""
    return f"{node}'s share of Services and gateways"


def updates(node):
    """A node's ability to start pods, and to learn of other nodes' new pods."""
    return f"{node}'s updates"


def proxy(node):
    """The Envoy that enforces a node's HTTP rules."""
    return f"{node}'s proxy"


def replica(node):
    """The gateway's replica on a node."""
    return f"{node}'s gateway replica"


def dns_over_tcp(node):
    return f"{node}'s cilia-dns"


def link(one, other):
    return TRUNK if WEST in (one, other) else f"the link between {min(one, other)} and {max(one, other)}"


def links(these, those):
    return {link(one, other) for one, other in product(these, those) if one != other}


def between(one, other):
    """Return the parts of a request from one node to a particular server on another."""
    return frozenset({machine(one), machine(other), *links([one], [other])})


def through_edge(*sources):
    """Return the parts of a request that either node of EDGE may serve."""
    return frozenset({*map(share, EDGE), *links(sources, EDGE)})
