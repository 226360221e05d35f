"""``cilia status`` about policies that require authentication."""

import pytest
from msgspec.structs import replace

from cilia.client.status.evaluation import check_authentication, check_encryption
from cilia.contracts.encryption import NodeEncryption, Phase, Step
from tests.unit.cli.commands.samples import NODE1, NODE2, status
from tests.unit.cli.commands.test_encrypt import NODE, ON
from tests.unit.cli.commands.test_status import SUMMARY

REQUIRED = replace(SUMMARY, authenticating=("shop/vault",))


@pytest.mark.parametrize("state", [None, NodeEncryption(1, Step(Phase.SENDING))])
def test_status_names_the_policy_and_the_node_that_cannot_authenticate(state):
    agents = [status(NODE1, encryption=NODE), status(NODE2, encryption=state)]
    (check,) = check_authentication(REQUIRED, agents)
    assert (check.level, "in shop/vault drops" in check.detail, "at node2;" in check.detail) == ("error", True, True)
    assert not [*check_authentication(SUMMARY, agents)]


def test_status_reports_no_problem_while_an_encrypting_agent_restarts():
    agents = [status(NODE1, encryption=NodeEncryption())]
    assert [each.level for each in (*check_authentication(REQUIRED, agents), *check_encryption(ON, agents, 0))] == [
        "ok"
    ]
