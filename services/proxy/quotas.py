"""Divides Envoy's capacity among clients and pods. No I/O.

A pod may have as many connections as remain free, and a client half as many. A single pod thus gets
half of the capacity, and each further one leaves room for the next.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from cilia.abi.structs import ProxyUser

MAX_LIMITED: Final = 64
PRESSURE_FRACTION: Final = 1 / 3
"""Fraction of the connections below which no user can exceed its share."""
STREAM_RESET_HEAP: Final = 0.6
"""Fraction of the memory limit from which Envoy resets the HTTP/2 streams that buffer most. It
comes first, because such streams can fill the memory without many connections.
"""
PRESSURE_HEAP: Final = 0.75
"""Fraction of the memory limit from which memory counts as capacity."""
SHEDDING_HEAP: Final = 0.85
"""Fraction of the memory limit from which the largest user loses connections."""


def find_over_quota(sample: Sequence[tuple[bytes, bytes]], load: float) -> list[ProxyUser]:
    """Return the clients and then the pods that are over their share, the largest first.

    Args:
        sample: The client and the local server pod of some connections. The server is empty for a
            connection under egress rules.
        load: The used fraction of the capacity.
    """
    free = max(1 - load, 2 / MAX_LIMITED) / load * len(sample)
    by_client = Counter(client for client, _ in sample)
    clients = [client for client, count in by_client.most_common(MAX_LIMITED) if count >= free / 2]
    # One client must not close its server to the others.
    by_pod = Counter(pod for client, pod in sample if pod and by_client[client] < free / 2)
    pods = [pod for pod, count in by_pod.most_common(MAX_LIMITED) if count >= free]
    return [*(ProxyUser(each, False) for each in clients), *(ProxyUser(each, True) for each in pods)]
