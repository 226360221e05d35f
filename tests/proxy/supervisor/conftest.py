from contextlib import ExitStack, closing

import pytest

from cilia.kernel.datapath.objects import LoadOptions, load
from tests.bpf.conftest import pins  # noqa: F401
from tests.proxy.supervisor.node import Node
from tools.build import compile_bpf


@pytest.fixture
def node(tmp_path, pins):  # noqa: F811
    with ExitStack() as stack:
        yield Node(stack, tmp_path / "p", pins)


@pytest.fixture(scope="session")
def maps_object(tmp_path_factory):
    source = tmp_path_factory.mktemp("maps") / "maps.c"
    source.write_text("""
        #include "maps/proxy_limits.h"
        #include "maps/proxy_moves.h"

        SEC("tc") int wake(void)
        {
            return bpf_ringbuf_output(&cilia_move_events, &(int){0}, sizeof(int), 0);
        }
    """)
    compile_bpf(source, source.with_suffix(".o"))
    return source.with_suffix(".o")


@pytest.fixture
def agent_maps(node, maps_object):
    """Pin the maps for limits and moves, as the agent does."""
    with closing(load(maps_object, LoadOptions(pin_directory=node.pins))) as loaded:
        node.wake = lambda: loaded.program("wake").test_run(bytes(64))
        yield
