"""Maps the agent's errors to the error codes of the CNI specification."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from typing import Final

from cilia.contracts.labels import BadLabel
from cilia.contracts.messages import Problem, ProblemCode
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.net.netns import NoNetworkNamespace
from services.agent.base.errors import AgentError
from services.agent.core.api.problems import error_to_problem


class Code(IntEnum):
    """The specification's "Well-known Error Codes". Codes from 100 up are specific to Cilia."""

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
    """The request conflicts with existing state, such as a name or address that is in use."""
    CHANGED = 102
    """A pod's link has changed since it was created."""
    INTERNAL = 999


CODE_BY_PROBLEM: Final = {
    ProblemCode.INVALID: Code.INVALID_CONFIGURATION,
    ProblemCode.NOT_FOUND: Code.UNKNOWN_CONTAINER,
    ProblemCode.CONFLICT: Code.CONFLICT,
    ProblemCode.EXHAUSTED: Code.TRY_AGAIN_LATER,
    ProblemCode.BUSY: Code.TRY_AGAIN_LATER,
    ProblemCode.FORBIDDEN: Code.INVALID_CONFIGURATION,
    ProblemCode.UNAVAILABLE: Code.TRY_AGAIN_LATER,
    ProblemCode.INTERNAL: Code.INTERNAL,
}
ENVIRONMENT_FIELDS: Final = frozenset({"namespace", "name", "netns", "interface"})
"""Fields of an endpoint request that come from the plugin's environment variables."""


class CniError(Exception):
    """An error that is returned to the container runtime."""

    def __init__(self, code: Code, message: str, details: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.details = details


def to_cni_error(problem: Problem) -> CniError:
    """Convert an API problem into a CNI error."""
    code = CODE_BY_PROBLEM[problem.code]
    if problem.code is ProblemCode.INVALID and problem.field in ENVIRONMENT_FIELDS:
        code = Code.INVALID_ENVIRONMENT
    return CniError(code, problem.message, f"{problem.field}: {problem.value}" if problem.field else "")


@contextmanager
def as_cni_errors() -> Iterator[None]:
    """Convert the agent's exceptions in the block into CNI errors.

    Raises:
        CniError: The block failed.
    """
    try:
        yield
    except Refused as refused:
        raise to_cni_error(refused.problem) from refused
    except Unavailable as error:
        raise to_cni_error(Problem(ProblemCode.UNAVAILABLE, str(error))) from error
    except (AgentError, NoNetworkNamespace, BadLabel, DatapathError, TimeoutError) as error:
        raise to_cni_error(error_to_problem(error)) from error
