"""Maps the agent's errors to the error codes of the CNI specification."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from typing import Final

from cilia.contracts.labels import BadLabel
from cilia.contracts.messages import Problem, ProblemCode
from cilia.datapath.errors import DatapathError
from cilia.errors import Refused, Unavailable
from cilia.net.netns import NoNetworkNamespace
from services.agent.api.problems import problem_of
from services.agent.errors import AgentError


class Code(IntEnum):
    """Codes of the specification ("Well-known Error Codes"); from 100 on they are the plugin's."""

    INCOMPATIBLE_VERSION = 1
    UNSUPPORTED_FIELD = 2
    UNKNOWN_CONTAINER = 3
    INVALID_ENVIRONMENT = 4
    IO_FAILURE = 5
    DECODING_FAILURE = 6
    INVALID_CONFIGURATION = 7
    TRY_AGAIN_LATER = 11
    NOT_AVAILABLE = 50
    CONFLICT = 101
    """The pod, or somebody else, has what is asked for."""
    CHANGED = 102
    """A pod's link isn't as it was made."""
    INTERNAL = 999


OF_PROBLEMS: Final = {
    ProblemCode.INVALID: Code.INVALID_CONFIGURATION,
    ProblemCode.NOT_FOUND: Code.UNKNOWN_CONTAINER,
    ProblemCode.CONFLICT: Code.CONFLICT,
    ProblemCode.EXHAUSTED: Code.TRY_AGAIN_LATER,
    ProblemCode.BUSY: Code.TRY_AGAIN_LATER,
    ProblemCode.FORBIDDEN: Code.INVALID_CONFIGURATION,
    ProblemCode.UNAVAILABLE: Code.TRY_AGAIN_LATER,
    ProblemCode.INTERNAL: Code.INTERNAL,
}
ENVIRONMENT: Final = frozenset({"namespace", "name", "netns", "interface"})
"""Fields of a request for an endpoint that are from the plugin's environment."""


class CniError(Exception):
    """Refusal of what a runtime asks."""

    def __init__(self, code: Code, message: str, details: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.details = details


def error_of(problem: Problem) -> CniError:
    """Return a problem of the agent as a runtime hears it."""
    code = OF_PROBLEMS[problem.code]
    if problem.code is ProblemCode.INVALID and problem.field in ENVIRONMENT:
        code = Code.INVALID_ENVIRONMENT
    return CniError(code, problem.message, f"{problem.field}: {problem.value}" if problem.field else "")


@contextmanager
def told_to_runtimes() -> Iterator[None]:
    """Have what a call of the agent raises raised as a runtime hears it.

    Raises:
        CniError: Something was refused.
    """
    try:
        yield
    except Refused as refused:
        raise error_of(refused.problem) from refused
    except Unavailable as error:
        raise error_of(Problem(ProblemCode.UNAVAILABLE, str(error))) from error
    except (AgentError, NoNetworkNamespace, BadLabel, DatapathError, TimeoutError) as error:
        raise error_of(problem_of(error)) from error
