"""Expected errors, which are reported in one line. All others are bugs and keep their traceback.

::

    Failure                an error that an operator can understand and act on
    +-- BadConfig          a setting is wrong (exit code 2)
    +-- BadInput           a file or an argument is wrong (exit code 2)
    +-- Unknown            no object has the given name (exit code 2)
    +-- Unavailable        a dependency does not respond
    |   +-- NoResponders   no process serves the call
    +-- Refused            a component rejected the request, with a Problem
    |   +-- TooLarge       a message exceeds the size limit of the bus
    +-- LoopFailed         one of the supervised loops ended (cilia.process.lifecycle)
"""

from collections.abc import Iterable
from typing import ClassVar

from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.names import suggest


class Failure(Exception):
    """Failure that an operator can understand and act on.

    Subclasses build their own message and keep the data.
    """

    exit_code: ClassVar[int] = 1


class BadConfig(Failure):
    """A setting is wrong.

    ``source`` says where its value is from, such as ``environment CILIA_NATS_URLS``.
    """

    exit_code = 2

    def __init__(self, field: str, value: object, *, source: str, reason: str) -> None:
        super().__init__(f"setting {field!r} = {value!r} ({source}): {reason}")
        self.field = field
        self.value = value
        self.source = source
        self.reason = reason


class BadInput(Failure):
    """A file or an argument can't be read, or makes no sense."""

    exit_code = 2

    def __init__(self, what: str, reason: str) -> None:
        super().__init__(f"{what}: {reason}")


class Unknown(Failure):
    """No object of a kind, such as ``node``, has a name; says which has one like it."""

    exit_code = 2

    def __init__(self, kind: str, name: str, known: Iterable[str] = ()) -> None:
        super().__init__(f"no {kind} {name!r}" + (suggest(name, known) or f"; 'cilia {kind} list' shows all"))


class Unavailable(Failure):
    """``who`` (a service, the bus, the kvstore) does not answer; the same may succeed later."""

    exit_code = 3

    def __init__(self, who: str, reason: str) -> None:
        super().__init__(f"{who} is unavailable: {reason}")
        self.who = who
        self.reason = reason


class NoResponders(Unavailable):
    """The bus knows nobody who serves a call."""

    def __init__(self, service: str, call: str) -> None:
        super().__init__(service, f"no running instance serves {call!r}")


class Refused(Failure):
    """A request was understood and refused."""

    def __init__(self, problem: Problem) -> None:
        at = f" (field {problem.field}: {problem.value!r})" if problem.field else ""
        super().__init__(f"{problem.code}: {problem.message}{at}")
        self.problem = problem


class TooLarge(Refused):
    """A message has more bytes than the bus takes; it was not sent."""

    def __init__(self, what: str, size_bytes: int, most_bytes: int) -> None:
        text = f"{what} has {size_bytes:,} bytes; the bus allows at most {most_bytes:,} (max_payload of nats-server)"
        super().__init__(Problem(ProblemCode.INVALID, text))
