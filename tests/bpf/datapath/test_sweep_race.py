"""Tests the race between conntrack garbage collection and a connection that reuses closed ports."""

from cilia.abi import maps
from cilia.abi.structs import Ct4Key
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import EGRESS, A, W
from services.agent.core.conntrack.gc import FlowTable


def test_conntrack_gc_removes_closed_entry_unless_new_connection_reused_it(here):
    def send(*segments):
        for flags in segments:
            here.run("from_pod", tcp(A, W, flags=flags), A.device)
        return dict(flows.items())

    here.allow(A, EGRESS)
    with here.objects.map(maps.CT4) as flows:
        table, closed = FlowTable(flows, Ct4Key.unpack_each, int, 0), send("S", "R")
        reopened = send("S")
        assert (table.remove(closed), send()) == (0, reopened)
        assert (table.remove(send("R")), send()) == (1, {})
