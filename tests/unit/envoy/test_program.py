"""Tests which programs pass as Envoy."""

import errno
import subprocess

import pytest

from cilia.envoy.program import ENVOY_USER, EnvoyProgram
from services.proxy import launcher


def install(path, version="1.40.2", mode=0o755):
    path.write_text(f'#!/bin/sh\necho "envoy  version: 0a1b/{version}/Clean/RELEASE/BoringSSL"\n')
    path.chmod(mode)
    return str(path)


@pytest.fixture(params=["root", "confined"])
def program(request, monkeypatch):
    def run_confined(*command, run=subprocess.run, **options):
        if "user" in options:
            raise PermissionError(errno.EPERM, "no CAP_SETUID")
        return run(*command, **options)

    if request.param == "confined":
        monkeypatch.setattr(subprocess, "run", run_confined)
    return EnvoyProgram()


@pytest.mark.parametrize(
    ("version", "mode", "problem"),
    [
        ("1.36.9", 0o755, "it is Envoy 1.36.9; install 1.37 or later"),
        ("1.9.0", 0o755, "it is Envoy 1.9.0"),
        ("none", 0o755, "it is not Envoy"),
        ("1.40.2", 0o750, "user 65530 cannot run it"),
        ("1.40.2", 0o644, "user 65530 cannot run it"),
    ],
)
async def test_unusable_envoy_binary_is_rejected_until_fixed(tmp_path, program, version, mode, problem):
    name = install(tmp_path / "envoy", version, mode)
    assert (await program.check(name)).startswith(f"proxy.envoy = '{name}': {problem}")
    assert await program.check(install(tmp_path / "envoy", "1.37.0-dev")) == ""


def test_envoy_version_check_runs_as_envoy_user(tmp_path):
    assert ENVOY_USER == launcher.ENVOY_USER
    assert f"Envoy 1.0.{ENVOY_USER};" in EnvoyProgram().check_now(install(tmp_path / "envoy", "1.0.$(id -u)"))
