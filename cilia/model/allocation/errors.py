"""Errors with which the loadbalancer rejects a request. Each names an object, field and value.

::

    Refused
    +-- BadObject          the object is invalid in this cluster
        +-- Taken          another object has the requested value
        +-- Missing        the object, or one that it refers to, does not exist
        +-- NoCapacity     addresses, ports or the nodes' map capacity are exhausted
"""

from typing import ClassVar

from cilia.contracts.messages import Problem, ProblemCode
from cilia.runtime.errors import Refused


class BadObject(Refused):
    """An object cannot be applied. ``reason`` completes a sentence that starts with the value."""

    code: ClassVar[ProblemCode] = ProblemCode.INVALID

    def __init__(self, key: str, field: str, value: object, reason: str) -> None:
        text = f"{key}: {value} {reason}" if key else f"{value} {reason}"
        super().__init__(Problem(self.code, text, field, str(value)))
        self.key, self.without_key = key, f"{field}: {value} {reason}"


class ValueTaken(BadObject):
    """Another object already has the requested value."""

    code = ProblemCode.CONFLICT


class ObjectMissing(BadObject):
    """The object, or an object that it refers to, does not exist."""

    code = ProblemCode.NOT_FOUND


class NoCapacity(BadObject):
    """A limit is reached."""

    code = ProblemCode.EXHAUSTED
