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
    |   +-- NotRegistered  the node was removed and must register again
    |   +-- TooContended   the transaction repeatedly conflicted with other writers
    +-- LoopFailed         one of the supervised loops ended (cilia.runtime.process.lifecycle)
"""

from collections.abc import Callable, Iterable
from typing import ClassVar

from cilia.contracts.ids import Incarnation, NodeName
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.names import suggest


class Failure(Exception):
    """Failure that an operator can understand and act on.

    Subclasses build their own message and keep the data.
    """

    exit_code: ClassVar[int] = 1


class BadConfig(Failure):
    """A setting is invalid.

    ``source`` is the origin of its value, such as ``environment CILIA_NATS_URLS``.
    """

    exit_code = 2

    def __init__(self, field: str, value: object, *, source: str = "configuration", reason: str) -> None:
        super().__init__(f"setting {field!r} = {value!r} ({source}): {reason}")
        self.field = field
        self.value = value
        self.source = source
        self.reason = reason


class BadInput(Failure):
    """A file or an argument is unreadable or invalid."""

    exit_code = 2

    def __init__(self, what: str, reason: str) -> None:
        super().__init__(f"{what}: {reason}")


class Unknown(Failure):
    """No object of the given kind has this name. The message suggests a similar name, if any."""

    exit_code = 2

    def __init__(self, kind: str, name: str, known: Iterable[str] = ()) -> None:
        super().__init__(f"no {kind} {name!r}" + (suggest(name, known) or f"; 'cilia {kind} list' shows all"))


class Unavailable(Failure):
    """A dependency (``who``: a component, NATS or etcd) does not respond. A retry may succeed."""

    exit_code = 3

    def __init__(self, who: str, reason: str) -> None:
        super().__init__(f"{who} is unavailable: {reason}")
        self.who = who
        self.reason = reason


class NoResponders(Unavailable):
    """No process subscribes to the subject of a call."""

    def __init__(self, service: str, call: str) -> None:
        super().__init__(service, f"no running instance serves {call!r}")


class Refused(Failure):
    """A request was understood and refused."""

    def __init__(self, problem: Problem) -> None:
        at = f" (field {problem.field}: {problem.value!r})" if problem.field else ""
        super().__init__(f"{problem.code}: {problem.message}{at}")
        self.problem = problem


class TooLarge(Refused):
    """A message was not sent, because it exceeds the size limit of the bus."""

    def __init__(self, what: str, size_bytes: int, most_bytes: int) -> None:
        text = f"{what} has {size_bytes:,} bytes; the bus allows at most {most_bytes:,} (max_payload of nats-server)"
        super().__init__(Problem(ProblemCode.INVALID, text))


class NotRegistered(Refused):
    """The node has been removed since it registered."""

    def __init__(self, node: NodeName, incarnation: Incarnation) -> None:
        text = (
            f"node {node!r} used registration {incarnation}, which is no longer valid: "
            "the node was removed or has re-registered; register again"
        )
        super().__init__(Problem(ProblemCode.NOT_FOUND, text, field="incarnation", value=str(incarnation)))


class TooContended(Refused):
    """Every attempt of a transaction conflicted with another writer."""

    def __init__(self, what: str, attempts: int) -> None:
        text = f"failed to {what}: {attempts} attempts conflicted with other writes; try again"
        super().__init__(Problem(ProblemCode.BUSY, text))


def check_setting(field: str, texts: Iterable[str], parse: Callable[[str], object]) -> None:
    """Raise BadConfig for the first of a setting's values for which ``parse`` raises ValueError."""
    for text in texts:
        try:
            parse(text)
        except ValueError as error:
            raise BadConfig(field, text, reason=str(error)) from error
