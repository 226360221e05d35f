"""Checks reachability between all pods of a mesh, by TCP, UDP and ICMP over IPv4 and IPv6."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, permutations
from typing import Final, NamedTuple

from cilia.cli.localcluster.pod import Pod
from cilia.kernel.reach.attempts import try_icmp
from laboratory.balancing.clients import ANSWER_SECONDS, Target, ask
from laboratory.balancing.manifests import TARGET_PORT
from tests.cluster.mesh.extent import COUNTS
from tests.cluster.mesh.stage import MeshFixture, Site

SILENCE_SECONDS: Final = 0.5
_identifiers = cycle(range(1, 1 << 16))


class End(NamedTuple):
    """A pod and its cluster."""

    site: Site
    pod: Pod

    @property
    def role(self) -> str:
        """``web``, ``client``, ``hidden``, or the name that a test has given."""
        return self.pod.endpoint.name.rpartition("-")[0]


class Attempt(NamedTuple):
    """Attempt of one pod to reach another; ``family`` is the index of their addresses."""

    source: End
    target: End
    protocol: str
    family: int

    def __repr__(self) -> str:
        return f"{self.source.pod.name} to {self.target.pod.name} {self.protocol}/IPv{4 + 2 * self.family}"


def check(stage: MeshFixture, is_allowed: Callable[[Attempt], bool]) -> None:
    """Try each once: what is allowed is answered by the right pod, which sees the sender's own
    address, and the rest is not.
    """
    ends = [End(site, pod) for site in stage for pod in site.pods]
    attempts = [
        Attempt(source, target, protocol, family)
        for source, target in permutations(ends, 2)
        for protocol in ("tcp", "udp", "icmp")
        for family in (0, 1)
    ]
    expected = [is_allowed(attempt) for attempt in attempts]
    with ThreadPoolExecutor(128) as pool:
        wrong = [each for each in pool.map(_judge, attempts, expected) if each]
    COUNTS.update(
        {"attempts between pairs, allowed": sum(expected), "attempts between pairs, denied": expected.count(False)}
    )
    assert not wrong, f"{len(wrong)} of {len(attempts)}:\n" + "\n".join(wrong[:40])


def _judge(attempt: Attempt, is_allowed: bool) -> str:
    source, target = attempt.source.pod, attempt.target.pod
    address, seconds = target.addresses[attempt.family], ANSWER_SECONDS if is_allowed else SILENCE_SECONDS
    if attempt.protocol == "icmp":
        reached = asyncio.run(try_icmp(source, address, seconds=seconds, identifier=next(_identifiers))).reached
    else:
        try:
            answer, reached = ask(source, Target(address, TARGET_PORT, attempt.protocol), seconds=seconds), True
        except OSError:
            reached = False
        if reached and answer[:2] != (target.name, source.addresses[attempt.family]):
            return f"{attempt}: {answer}"
    return "" if reached == is_allowed else f"{attempt}: {'passed' if reached else 'did not pass'}"
