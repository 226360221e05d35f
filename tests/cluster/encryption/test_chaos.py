"""A round of the chaos run on an encrypted cluster."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def test_random_faults_during_a_rotation_leak_no_clear_text():
    command = (sys.executable, "-m", "tests.chaos", "--encrypt", "--minutes", "0", "--seed", "1")
    assert subprocess.run(command, check=False).returncode == 0
