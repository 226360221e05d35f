"""The text format of simulation scenarios.

Each line has a time in seconds, an *act* (a user action or a fault), and the act's arguments.

::

    2.0 pod node1 web a             connect a pod of app a
    3.0 apply p1 a<b,c              a policy: app a accepts only apps b and c, on port 80
    3.1 apply p2 a>cluster-d        egress: app a may reach the whole cluster, but app d is denied
    3.2 write f1 b<a                a policy as a file in the watched directory
    3.3 encrypt on
    3.5 expose s1 a Local           a Service for app a, with its internalTrafficPolicy
    4.0 freeze policy-1             SIGSTOP
    9.0 thaw policy-1
    9.2 stall nodes                 the subscribers of one table get nothing until ``lose 0``
    9.5 wipe offline                etcd loses its data while all components are stopped
    9.8 rebuild                     a new control plane, with the nodes of the last ``save``

    20.0 kill leader:policy         whichever replica leads
    21.0 within 3                   everything equals a recomputation from etcd within 3 s
    25.0 steady                     no process has ended by itself
    26.0 enforced p1                its last change holds, though a node has not acknowledged it
    0.0 lossless                    nodes that are absent from a rebuild lose no allowed traffic
    0.0 native                      the agents use native routing, from the start

:class:`~.acts.Acts` has a method for each act but the last five.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Self


@dataclass(frozen=True, slots=True)
class Act:
    """One line."""

    at: float
    """Seconds since the cluster finished starting."""
    name: str
    words: tuple[str, ...] = ()

    @classmethod
    def parse(cls, line: str) -> Self:
        """Read a line."""
        at, name, *words = line.split()
        return cls(float(at), name, tuple(words))

    def __str__(self) -> str:
        return " ".join((f"{self.at:.3f}", self.name, *self.words))


def parse(text: str) -> tuple[Act, ...]:
    """Parse a history, ignoring empty lines and ``#`` comments."""
    lines = (line.partition("#")[0].strip() for line in text.splitlines())
    return tuple(Act.parse(line) for line in lines if line)


def as_text(history: Iterable[Act]) -> str:
    """Format a history so that :func:`parse` can read it."""
    return "\n".join(map(str, history))
