"""Status conditions, which are written only when they change."""

import json

import msgspec
import pytest

from cilia.contracts.ids import NodeName
from cilia.contracts.inspection import Condition, PolicyState, Spread
from laboratory.kubernetes.fake_api.storage import Json
from services.kubernetes.api.resources import IMPORTED
from services.kubernetes.imports.conditions import (
    describe_unenforced,
    patch_conditions,
    patch_service,
    policy_conditions,
)
from services.kubernetes.imports.inventory import Addresses
from services.kubernetes.imports.objects import read_generic_object
from services.kubernetes.imports.services import read_service
from tests.unit.kubernetes.imports.manifests import balancer, cnp, service, with_ingress


def judged(status: Json, now: str, late: int = 0, generation: int = 1, *conditions: Condition) -> Json:
    """Return the patch of a policy on three nodes."""
    body = cnp() | {"status": status, "metadata": {"name": "db", "generation": generation}}
    found, state = (
        read_generic_object(IMPORTED["CiliumNetworkPolicy"], json.dumps(body)),
        PolicyState(conditions, 3, (NodeName("n1"),) * late),
    )
    patch: Json = msgspec.json.decode(
        msgspec.json.encode(patch_conditions(found, policy_conditions(found, state, Spread(3, late)), now))
    )
    return patch


def times(status: Json) -> list[tuple[str, str]]:
    return [(each["status"], each["lastTransitionTime"]) for each in status["conditions"]]


@pytest.mark.parametrize(
    "spread", [Spread(0, 0, "HostFirewallOff", "it is off"), Spread(3, 1, "RolledBack", "n1: SSH")]
)
def test_host_policy_that_a_node_does_not_enforce_is_no_longer_in_force(spread: Spread) -> None:
    body = cnp() | {"status": judged({}, "one"), "metadata": {"name": "db", "generation": 1}}
    found = read_generic_object(IMPORTED["CiliumNetworkPolicy"], json.dumps(body))
    condition = policy_conditions(found, PolicyState(), spread)["InForce"]
    assert (condition.status, condition.reason) == ("False", spread.host_state)
    assert condition.message.endswith(spread.host_problem)


def test_condition_last_transition_time_changes_only_when_its_status_changes() -> None:
    pending = judged({}, "one", late=1)
    assert not judged(pending, "two", late=1)
    realised = judged(pending, "three")
    assert times(realised) == [("True", "one"), ("True", "three")]
    following = judged(realised, "four", generation=2)
    assert times(following) == times(realised)
    assert [each["observedGeneration"] for each in following["conditions"]] == [2, 2]


def test_enforced_policy_status_returns_to_pending_only_for_new_generation() -> None:
    realised = judged({}, "one")
    assert not judged(realised, "two", late=1)
    assert judged(realised, "two", late=1, generation=2)["conditions"][1]["reason"] == "Pending"


@pytest.mark.parametrize(("condition", "reason"), [(Condition.SHADOW, "Shadow"), (Condition.AUDITED, "Audited")])
def test_unenforced_policy_has_false_status_condition_with_reason(condition: Condition, reason: str) -> None:
    found = judged(judged({}, "one"), "two", 0, 1, condition)["conditions"][1]
    assert (found["status"], found["reason"]) == ("False", reason)


def test_status_condition_written_by_cilium_keeps_its_transition_time() -> None:
    theirs = {"type": "Valid", "status": "True", "message": "Policy validation succeeded", "lastTransitionTime": "then"}
    assert times(judged({"conditions": [theirs]}, "now"))[0] == ("True", "then")


def test_policy_status_condition_truncates_list_of_unenforced_fields() -> None:
    text = describe_unenforced([f"spec.egressDeny[{at}].toGroups" for at in range(5)])
    assert text.endswith("so spec.egressDeny[2] denies all peers on its ports; 2 more fields are not enforced")


def test_service_status_is_written_only_for_ips_from_load_balancer_pools() -> None:
    def patch(body: Json, *addresses: str, pending: str = "") -> Json:
        return patch_service(read_service(json.dumps(body)), Addresses(addresses, pending), "now")

    assert not patch(service())
    assert not patch(balancer(), pending="there is no pool")
    assert not patch(with_ingress(balancer(), "203.0.113.1"), "203.0.113.1")
    assert patch(with_ingress(balancer(), "203.0.113.1")) == {"conditions": [], "loadBalancer": {"ingress": None}}
    half = patch(balancer(), "203.0.113.1", pending="no IPv6 address")
    assert (half["conditions"][0].status, half["loadBalancer"]) == ("False", {"ingress": [{"ip": "203.0.113.1"}]})
