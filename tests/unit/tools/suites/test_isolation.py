"""Suites that run at the same time see and end only their own leftovers."""

import os
import subprocess

from cilia.cli.localcluster.procfs import start_time
from laboratory.ownership import RECORD_VARIABLE, record_as_owned
from laboratory.wait import block_until
from tools.suites.isolation import isolate
from tools.tree import ROOT

LEAVE = """
ip netns add cilia-left
mkdir -p /run/cilia/left /sys/fs/bpf/cilia-left "$LABORATORY_CACHE/clusters/left"
setsid unshare --mount --uts env -i bash -c "exec -a 'python -m services.agent' sleep 600" >/dev/null 2>&1 &
echo $!
"""


def run(isolation, script):
    return subprocess.run([*isolation.enter(ROOT), "bash", "-ec", script], capture_output=True, text=True, check=False)


def test_leaked_resources_are_tracked_and_cleaned_per_test_suite(tmp_path, monkeypatch):
    monkeypatch.setenv("LABORATORY_CACHE", str(tmp_path))
    with isolate() as careless:
        with isolate() as tidy:
            pid = int(run(careless, LEAVE).stdout)
            monkeypatch.setenv(RECORD_VARIABLE, str(careless.record))
            record_as_owned("left")
            found = run(tidy, "tools/leftovers")
            assert (found.returncode, found.stdout, found.stderr) == (0, "", "")
        block_until(lambda: os.path.realpath(f"/proc/{pid}/exe").endswith("sleep"))
        lines = run(careless, "tools/leftovers").stdout.splitlines()
        assert [line.removeprefix("left over: ") for line in lines[::2]] == [
            "network namespaces",
            "pins",
            "clusters",
            "clusters of Kubernetes",
            "processes",
        ]
    block_until(lambda: not start_time(pid))
