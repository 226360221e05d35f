"""Tests that the agent's exceptions keep their data, include it in their messages, and are
documented.
"""

import pytest

from cilia.contracts.ids import Identity
from services.agent.base import errors
from services.agent.base.errors import AgentError, CannotStart


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (
            errors.PoolExhausted(("10.1.0.0/28", "10.2.0.0/28"), 26, "the pool is used up"),
            "no free pod address: 26 in use in 10.1.0.0/28, 10.2.0.0/28; the pool is used up",
        ),
        (errors.PoolExhausted((), 0), "no free pod address: 0 in use in no address block"),
        (errors.UnknownBlock("10.9.0.1", ()), "address 10.9.0.1 is outside this node's address blocks (none)"),
        (errors.NoEndpointId(65_535), "all 65535 endpoint IDs of this node are in use"),
        (errors.UnknownEndpoint("id", "7"), "no endpoint of this node has id '7'"),
        (errors.NameTaken("shop/web", "/n"), "endpoint shop/web already exists in network namespace /n"),
        (errors.BadField("name", "Web", "small letters"), "name 'Web': small letters"),
        (errors.InterfaceTaken("eth0", "/n"), "network namespace /n already has a device 'eth0'"),
        (errors.LinkFailed("creation", "eth0", "/n", "File exists"), "creation of eth0 in /n failed: File exists"),
        (
            errors.DefaultRouteTaken("eth1", "/n"),
            "default route of eth1 in /n failed: the container already has a default route from another network",
        ),
        (errors.LinkFailed("removal", "lxc1", "", "busy"), "removal of lxc1 in the host failed: busy"),
        (
            errors.NoPolicySlot(Identity(300), 4095),
            "cannot enforce policy for identity 300: this node has reached its limit of 4095 identities",
        ),
        (
            errors.PolicyDoesNotFit(Identity(300), 100, 10),
            "policy of identity 300 needs 100 entries, but map cilia_policy has 10 free",
        ),
        (errors.CallTimedOut("its link", 2.5), "its link took longer than 2.5 s"),
        (CannotStart("no bpffs"), "failed to set up the node's data plane: no bpffs"),
    ],
)
def test_agent_exception_message_includes_its_field_values(error: Exception, text: str) -> None:
    assert str(error) == text


def test_every_agent_error_class_is_listed_in_module_docstring() -> None:
    drawn = errors.__doc__ or ""
    own = [name for name, each in vars(errors).items() if isinstance(each, type) and issubclass(each, AgentError)]
    assert len(own) > 5
    assert all(name in drawn for name in own)
