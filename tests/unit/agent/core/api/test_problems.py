"""Tests that each agent error maps to an API error code and names the invalid field."""

import inspect
from pathlib import Path

import pytest

from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.labels import BadLabel
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.kernel.datapath.errors import DatapathError, MapFull
from cilia.runtime.errors import Refused
from cilia.runtime.net.netns import NoNetworkNamespace
from services.agent.base import errors
from services.agent.core.api.problems import error_to_problem, with_api_errors

CASES: tuple[tuple[Exception, ProblemCode, str, str], ...] = (
    (errors.UnknownEndpoint("name", "shop/web"), ProblemCode.NOT_FOUND, "name", "shop/web"),
    (errors.EndpointConflict("shop/web", "labels", "app=web"), ProblemCode.CONFLICT, "labels", "app=web"),
    (errors.NameTaken("shop/web", "/run/netns/web"), ProblemCode.CONFLICT, "name", "shop/web"),
    (errors.BadField("interface", "lo", "no"), ProblemCode.INVALID, "interface", "lo"),
    (errors.InterfaceTaken("eth0", "/run/netns/web"), ProblemCode.CONFLICT, "interface", "eth0"),
    (errors.DefaultRouteTaken("eth1", "/run/netns/web"), ProblemCode.CONFLICT, "interface", "eth1"),
    (NoNetworkNamespace("/run/netns/web", "no"), ProblemCode.INVALID, "netns", "/run/netns/web"),
    (errors.PoolExhausted(("10.1.0.0/28",), 13), ProblemCode.EXHAUSTED, "", ""),
    (errors.AddressTaken("10.1.0.1", "it is the gateway"), ProblemCode.CONFLICT, "addresses", "10.1.0.1"),
    (errors.NodeDraining(NodeName("node1")), ProblemCode.CONFLICT, "node", "node1"),
    (errors.NoEndpointId(65_535), ProblemCode.EXHAUSTED, "", ""),
    (errors.RecordWriteFailed(Path("state"), OSError(28, "No space left on device")), ProblemCode.EXHAUSTED, "", ""),
    (errors.NoPolicySlot(Identity(300), 4095), ProblemCode.EXHAUSTED, "", ""),
    (errors.PatternsDoNotFit(Identity(300), "the map is full"), ProblemCode.EXHAUSTED, "", ""),
    (errors.PolicyDoesNotFit(Identity(300), 100, 10), ProblemCode.EXHAUSTED, "", ""),
    (MapFull("cilia_endpoints", 16, 7, key=b"", done=0), ProblemCode.EXHAUSTED, "", ""),
    (BadLabel("web;db", "no"), ProblemCode.INVALID, "labels", "web;db"),
    (errors.NetworksNotIsolated(Identity(300)), ProblemCode.UNAVAILABLE, "", ""),
    (errors.RulesNotInEnvoy(Identity(300)), ProblemCode.UNAVAILABLE, "", ""),
    (errors.CallTimedOut("its link", 2.5), ProblemCode.UNAVAILABLE, "timeout_seconds", "2.5"),
    (TimeoutError(), ProblemCode.UNAVAILABLE, "timeout_seconds", ""),
    (errors.LinkFailed("creation", "eth0", "/run/netns/web", "no"), ProblemCode.INTERNAL, "", ""),
    (errors.UnknownBlock("10.9.0.1", ()), ProblemCode.INTERNAL, "", ""),
    (DatapathError("the kernel is odd"), ProblemCode.INTERNAL, "", ""),
)


@pytest.mark.parametrize(("error", "code", "field", "value"), CASES, ids=lambda each: type(each).__name__)
def test_agent_error_maps_to_api_code_and_field(error: Exception, code: ProblemCode, field: str, value: str) -> None:
    problem = error_to_problem(error)  # type: ignore[arg-type]
    assert (problem.code, problem.field, problem.value) == (code, field, value)
    assert problem.message
    if str(error):
        assert problem.message == str(error)


def test_every_agent_error_has_api_code_test_case() -> None:
    own = {
        each
        for _, each in inspect.getmembers(errors, inspect.isclass)
        if issubclass(each, errors.AgentError) and each is not errors.AgentError
    }
    assert own <= {type(error) for error, *_ in CASES}


@pytest.mark.parametrize("error", [error for error, *_ in CASES], ids=lambda each: type(each).__name__)
async def test_agent_error_is_converted_to_api_error(error: Exception) -> None:
    async def answer(_request: object) -> Empty:
        raise error

    with pytest.raises(Refused) as caught:
        await with_api_errors(answer)(Empty())
    assert caught.value.problem == error_to_problem(error)  # type: ignore[arg-type]
    assert caught.value.__cause__ is error


async def test_agent_error_conversion_leaves_responses_and_other_exceptions_unchanged() -> None:
    refusal = Refused(Problem(ProblemCode.BUSY, "later"))
    raised: list[Exception] = [refusal, ZeroDivisionError()]

    async def answer(_request: object) -> Empty:
        if raised:
            raise raised.pop(0)
        return Empty()

    call = with_api_errors(answer)
    with pytest.raises(Refused) as caught:
        await call(Empty())
    assert caught.value is refusal
    with pytest.raises(ZeroDivisionError):
        await call(Empty())
    assert await call(Empty()) == Empty()
