"""Rounds of the chaos run on an encrypted cluster."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.mark.parametrize("faults", ["", "--each --faults offline-restore,offline-loss"], ids=["random", "lost-state"])
def test_faults_during_wireguard_key_rotation_leak_no_cleartext(faults):
    command = (sys.executable, "-m", "tests.chaos", "--encrypt", "--minutes", "0", "--seed", "1", *faults.split())
    assert subprocess.run(command, check=False).returncode == 0
