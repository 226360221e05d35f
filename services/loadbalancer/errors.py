"""Refusals of the loadbalancer; each names an object, a field and its value.

::

    Refused
    +-- BadObject          it makes no sense in this cluster
        +-- Taken          another object has what it asks for
        +-- Missing        it, or what it names, isn't there
        +-- NoRoom         addresses, ports or the nodes' maps are used up
"""

from typing import ClassVar

from cilia.contracts.messages import Problem, ProblemCode
from cilia.errors import Refused


class BadObject(Refused):
    """An object makes no sense in this cluster; ``reason`` goes on from its value."""

    code: ClassVar[ProblemCode] = ProblemCode.INVALID

    def __init__(self, key: str, field: str, value: object, reason: str) -> None:
        text = f"{key}: {value} {reason}" if key else f"{value} {reason}"
        super().__init__(Problem(self.code, text, field, str(value)))


class Taken(BadObject):
    """Another object has what is asked for."""

    code = ProblemCode.CONFLICT


class Missing(BadObject):
    """Something that is named isn't there."""

    code = ProblemCode.NOT_FOUND


class NoRoom(BadObject):
    """A limit is reached."""

    code = ProblemCode.EXHAUSTED
