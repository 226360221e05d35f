"""Tests that the programs see the host's IPsec policies without an agent."""

import pytest

from cilia.kernel.datapath.features import reads_ipsec_policies, reads_kernel_context
from laboratory.datapath.edge import wire_up
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import EGRESS, TC_ACT_OK, TC_ACT_REDIRECT, A, W, node, populate
from tests.bpf.host.machine import configure


def test_kernel_with_btf_lets_the_programs_read_its_ipsec_policies() -> None:
    assert reads_ipsec_policies()


@pytest.mark.parametrize("reads_offload", sorted({False, reads_kernel_context()}))
def test_open_flow_takes_the_stack_in_both_directions_while_the_host_has_an_ipsec_policy(reads_offload: bool) -> None:
    variables = {"yields_to_host": 1, "reads_ipsec": 1, "reads_offload": reads_offload}
    with node(variables=variables, programs=frozenset({"from_pod", "from_uplink"})) as here:
        wire_up(here)
        populate(here)
        here.allow(A, EGRESS)

        def actions() -> set[int]:
            forth = here.run("from_pod", udp(A, W, 4000, 5000), A.device)
            return {forth.retval, here.run("from_uplink", udp(W, A, 5000, 4000), "uplink").retval}

        for direction in ("in", "out", "fwd"):
            assert actions() == {TC_ACT_REDIRECT}
            configure(here.namespace, f"xfrm policy add dst {W.address} dir {direction} action block")
            assert actions() == {TC_ACT_OK}
            configure(here.namespace, "xfrm policy flush")
