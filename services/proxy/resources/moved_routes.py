"""Gives single connections of a listener the routes of other listeners.

Each request has a temporary header with the two ends of its connection. Envoy looks that header up
among the domains of the virtual hosts, which is one hash lookup however many connections moved.
"""

from collections.abc import Iterable
from typing import Final

from cilia.envoy.xds.messages import Message

HEADER: Final = "x-cilia-proxy-ends"
SET_HEADER: Final = {
    "append": {
        "header": {"key": HEADER, "value": "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS%-%DOWNSTREAM_LOCAL_ADDRESS%"},
        "append_action": "OVERWRITE_IF_EXISTS_OR_ADD",
    }
}


def with_moved(routes: Message, others: Iterable[tuple[Message, Iterable[tuple[str, str]]]]) -> Message:
    """Add other route configurations to ``routes``, each for some pairs of client and server."""
    hosts = [
        other["virtual_hosts"][0] | {"name": other["name"], "domains": sorted(map("-".join, connections))}
        for other, connections in others
    ]
    hosts.sort(key=lambda each: each["name"])
    return routes | {"vhost_header": HEADER, "virtual_hosts": [*routes["virtual_hosts"], *hosts]}
