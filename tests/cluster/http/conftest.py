"""A client pod on node1, a server pod on node2, and web servers."""

from contextlib import ExitStack

import pytest

from laboratory.programs.envoy import envoy_path
from tests.cluster.http.web import PORT, serving


@pytest.fixture(scope="package", autouse=True)
def envoy():
    return envoy_path()


@pytest.fixture
def serve(cluster):
    """Return a function that starts a web server on a machine, and returns the requests it gets."""
    with ExitStack() as stack:
        yield lambda machine, port=PORT, tls=None: stack.enter_context(serving(machine, port, tls))


@pytest.fixture
def client(cluster):
    return cluster.pod("node1", "shop", "client", {"app": "client"})


@pytest.fixture
def server(cluster):
    return cluster.pod("node2", "shop", "web", {"app": "web"})


@pytest.fixture
def seen(serve, server):
    return serve(server)
