"""Converts the agent's exceptions into API errors that name the offending field."""

from collections.abc import Awaitable, Callable

from cilia.contracts.calls import Q, R
from cilia.contracts.labels import BadLabel
from cilia.contracts.messages import Problem, ProblemCode
from cilia.kernel.datapath.errors import DatapathError, MapFull
from cilia.runtime.errors import Refused
from cilia.runtime.net.netns import NoNetworkNamespace
from services.agent.base.errors import (
    AddressTaken,
    AgentError,
    BadField,
    CallTimedOut,
    DefaultRouteTaken,
    EndpointConflict,
    InterfaceTaken,
    NameTaken,
    NetworksNotIsolated,
    NodeDraining,
    NoEndpointId,
    NoPolicySlot,
    PatternsDoNotFit,
    PolicyDoesNotFit,
    PoolExhausted,
    RecordWriteFailed,
    RulesNotInEnvoy,
    UnknownEndpoint,
)


def error_to_problem(error: AgentError | NoNetworkNamespace | BadLabel | DatapathError | TimeoutError) -> Problem:
    """Describe an error to a caller, with the field at fault."""
    match error:
        case UnknownEndpoint():
            return Problem(ProblemCode.NOT_FOUND, str(error), error.field, error.value)
        case NameTaken():
            return Problem(ProblemCode.CONFLICT, str(error), "name", error.name)
        case EndpointConflict():
            return Problem(ProblemCode.CONFLICT, str(error), error.field, error.value)
        case AddressTaken():
            return Problem(ProblemCode.CONFLICT, str(error), "addresses", error.address)
        case NodeDraining():
            return Problem(ProblemCode.CONFLICT, str(error), "node", error.node)
        case BadField():
            return Problem(ProblemCode.INVALID, str(error), error.field, error.value)
        case InterfaceTaken() | DefaultRouteTaken():
            return Problem(ProblemCode.CONFLICT, str(error), "interface", error.interface)
        case NoNetworkNamespace():
            return Problem(ProblemCode.INVALID, str(error), "netns", error.path)
        case (
            PoolExhausted()
            | NoEndpointId()
            | RecordWriteFailed()
            | NoPolicySlot()
            | PolicyDoesNotFit()
            | PatternsDoNotFit()
            | MapFull()
        ):
            return Problem(ProblemCode.EXHAUSTED, str(error))
        case BadLabel():
            return Problem(ProblemCode.INVALID, str(error), "labels", error.text)
        case RulesNotInEnvoy() | NetworksNotIsolated():
            return Problem(ProblemCode.UNAVAILABLE, str(error))
        case CallTimedOut():
            return Problem(ProblemCode.UNAVAILABLE, str(error), "timeout_seconds", f"{error.seconds:g}")
        case TimeoutError():
            return Problem(ProblemCode.UNAVAILABLE, "the request timed out", "timeout_seconds")
        case _:
            return Problem(ProblemCode.INTERNAL, str(error))


def with_api_errors(answer: Callable[[Q], Awaitable[R]]) -> Callable[[Q], Awaitable[R]]:
    """Wrap a handler so that the agent's exceptions are raised as Refused."""

    async def call(request: Q) -> R:
        try:
            return await answer(request)
        except (AgentError, NoNetworkNamespace, BadLabel, DatapathError, TimeoutError) as error:
            raise Refused(error_to_problem(error)) from error

    return call
