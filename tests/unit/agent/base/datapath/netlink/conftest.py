"""Fixture that moves the test's thread into a network namespace with a pair of devices."""

from collections.abc import Iterator

import pytest

from laboratory.datapath.namespace import Namespace
from tests.unit.agent.base.datapath.netlink.iproute import ip


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    with Namespace() as made, made.inside():
        ip("link add d0 type veth peer name p0", "link set p0 up", "link set d0 up")
        yield made
