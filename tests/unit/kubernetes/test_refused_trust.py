"""``cilia status`` names the refused objects of gateways that have no status to show it."""

from types import SimpleNamespace

from cilia.contracts.messages import Problem, ProblemCode
from services.kubernetes.imports.importer import Refusal
from services.kubernetes.imports.subsystem import Imports


def warnings_for(problem, *keys):
    parts = SimpleNamespace(
        gate=SimpleNamespace(warnings=()), refusals=dict.fromkeys(keys, Refusal("{}", problem, is_final=False))
    )
    return Imports.warnings.fget(SimpleNamespace(_parts=parts, sources=SimpleNamespace(warnings=())))


def test_refused_backend_tls_policy_is_a_warning_but_a_refused_route_is_not():
    found = warnings_for(Problem(ProblemCode.EXHAUSTED, "full"), "BackendTLSPolicy/shop/web", "HTTPRoute/shop/web")
    assert found == ("the current version of BackendTLSPolicy/shop/web is not enforced: full",)


def test_objects_that_wait_for_an_upgrade_share_one_warning():
    found = warnings_for(Problem(ProblemCode.CONFLICT, "old", "kind"), "BackendTLSPolicy/a/b", "ReferenceGrant/a/b")
    assert found == ("Gateways and Ingresses are not imported yet: old",)
