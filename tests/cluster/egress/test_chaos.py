"""A short chaos run with new pods behind an egress gateway."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def test_new_pods_never_leave_with_a_wrong_address_during_random_faults():
    command = (sys.executable, "-m", "tests.chaos", "--egress-pods", "20", "--minutes", "0", "--seed", "1")
    assert subprocess.run(command, check=False).returncode == 0
