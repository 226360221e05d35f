"""Status conditions, which are written only when they change."""

import json

import msgspec
import pytest

from cilia.contracts.ids import NodeName
from cilia.contracts.inspection import Condition, PolicyState, Spread
from laboratory.kubernetes.double.storage import Json
from services.kubernetes.api.resources import IMPORTED
from services.kubernetes.imports.conditions import describe_unenforced, of_policy, patch_conditions, patch_service
from services.kubernetes.imports.inventory import Addresses
from services.kubernetes.imports.objects import read_specified
from services.kubernetes.imports.services import read_service
from tests.unit.kubernetes.imports.manifests import balancer, cnp, service, with_ingress


def judged(status: Json, now: str, late: int = 0, generation: int = 1, *conditions: Condition) -> Json:
    """Return the patch of a policy on three nodes."""
    body = cnp() | {"status": status, "metadata": {"name": "db", "generation": generation}}
    found, state = (
        read_specified(IMPORTED["CiliumNetworkPolicy"], json.dumps(body)),
        PolicyState(conditions, 3, (NodeName("n1"),) * late),
    )
    patch: Json = msgspec.json.decode(
        msgspec.json.encode(patch_conditions(found, of_policy(found, state, Spread(3, late)), now))
    )
    return patch


def times(status: Json) -> list[tuple[str, str]]:
    return [(each["status"], each["lastTransitionTime"]) for each in status["conditions"]]


def test_a_time_changes_only_with_the_status_of_its_condition() -> None:
    pending = judged({}, "one", late=1)
    assert not judged(pending, "two", late=1)
    realised = judged(pending, "three")
    assert times(realised) == [("True", "one"), ("True", "three")]
    following = judged(realised, "four", generation=2)
    assert times(following) == times(realised)
    assert [each["observedGeneration"] for each in following["conditions"]] == [2, 2]


def test_a_generation_that_was_in_force_doesnt_become_pending_again() -> None:
    realised = judged({}, "one")
    assert not judged(realised, "two", late=1)
    assert judged(realised, "two", late=1, generation=2)["conditions"][1]["reason"] == "Pending"


@pytest.mark.parametrize(("condition", "reason"), [(Condition.SHADOW, "Shadow"), (Condition.AUDITED, "Audited")])
def test_a_policy_that_denies_nothing_is_not_in_force(condition: Condition, reason: str) -> None:
    found = judged(judged({}, "one"), "two", 0, 1, condition)["conditions"][1]
    assert (found["status"], found["reason"]) == ("False", reason)


def test_the_peers_conditions_are_taken_over() -> None:
    theirs = {"type": "Valid", "status": "True", "message": "Policy validation succeeded", "lastTransitionTime": "then"}
    assert times(judged({"conditions": [theirs]}, "now"))[0] == ("True", "then")


def test_only_the_first_unenforced_fields_are_named() -> None:
    text = describe_unenforced([f"spec.egressDeny[{at}].toGroups" for at in range(5)])
    assert text.endswith("so spec.egressDeny[2] denies all peers on its ports; 2 more fields are not enforced")


def test_a_service_is_written_only_for_addresses_of_pools() -> None:
    def patch(body: Json, *addresses: str, pending: str = "") -> Json:
        return patch_service(read_service(json.dumps(body)), Addresses(addresses, pending), "now")

    assert not patch(service())
    assert not patch(balancer(), pending="there is no pool")
    assert not patch(with_ingress(balancer(), "203.0.113.1"), "203.0.113.1")
    assert patch(with_ingress(balancer(), "203.0.113.1")) == {"conditions": [], "loadBalancer": {"ingress": None}}
    half = patch(balancer(), "203.0.113.1", pending="no IPv6 address")
    assert (half["conditions"][0].status, half["loadBalancer"]) == ("False", {"ingress": [{"ip": "203.0.113.1"}]})
