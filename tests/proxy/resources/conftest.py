import itertools
import resource
import socket
import tempfile
from pathlib import Path

import pytest

from laboratory.programs.envoy import envoy_path
from tests.proxy.resources.peers import Server
from tests.proxy.resources.rig import Rig

_PORTS = itertools.count(2000)


@pytest.fixture(scope="module")
def program():
    return envoy_path()


@pytest.fixture(scope="module")
def rig(program):
    with tempfile.TemporaryDirectory() as directory, Rig(Path(directory), program) as made:
        made.start()
        yield made


@pytest.fixture
def port():
    return next(_PORTS)


@pytest.fixture
def listening(rig, port):
    with rig.listen(port) as opened:
        opened.settimeout(20)
        yield opened
        opened.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def server(listening):
    listening.settimeout(None)
    return Server(listening)


@pytest.fixture
def many_files(rig):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    for process in (0, rig.envoy.pid):
        resource.prlimit(process, resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
