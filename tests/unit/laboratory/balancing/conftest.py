"""Fixtures for a test machine that runs both the clients and the backends."""

import os
from collections.abc import Iterator
from contextlib import closing

import pytest

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from laboratory.balancing.backends import Backends


@pytest.fixture(scope="module")
def machine() -> Iterator[Machine]:
    network = f"cilia-backends-{os.getpid()}.alone"
    create_namespace(network)
    yield Machine(name="alone", ipv4="127.0.0.1", ipv6="::1", network=network)
    delete_namespace(network)


@pytest.fixture
def backends(machine: Machine) -> Iterator[Backends]:
    with closing(Backends()) as backends:
        backends.serve(machine)
        yield backends
