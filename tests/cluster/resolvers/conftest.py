"""Fixtures for the DNS resolvers, and for each test's client pod and DNS server."""

import os
import subprocess
from pathlib import Path

import pytest

from laboratory.dns.servers import find_coredns
from laboratory.programs.conda import NotFetched
from tests.cluster.resolvers.site import Site

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def resolvers(tmp_path_factory):
    """Commands that print the addresses of NAME."""
    built = tmp_path_factory.mktemp("resolvers")
    subprocess.run(["gcc", "-o", built / "glibc", HERE / "resolve.c"], check=True)
    subprocess.run(["musl-gcc", "-static", "-o", built / "musl", HERE / "resolve.c"], check=True)
    environment = os.environ | {"CGO_ENABLED": "0", "GOCACHE": str(built / "cache"), "GOPATH": str(built / "path")}
    subprocess.run(["go", "build", "-o", built / "go", HERE / "resolve.go"], check=True, env=environment)
    dig = ["dig", "+short", "+search", "NAME", "A", "NAME", "AAAA"]
    return {"dig": dig, **{name: [str(built / name), "NAME"] for name in ("glibc", "musl", "go")}}


@pytest.fixture(params=["dnsmasq", "CoreDNS"])
def server(request):
    if request.param == "CoreDNS":
        try:
            find_coredns()
        except NotFetched as error:
            pytest.skip(str(error))
    return request.param


@pytest.fixture
def site(cluster, tmp_path, request):
    with Site(cluster, tmp_path, getattr(request, "param", "node2")) as opened:
        yield opened
