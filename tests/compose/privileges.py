"""Reads the Compose containers' privileges from docs/operations/security.md and from the kernel,
for comparison.
"""

import re
from typing import Final, NamedTuple

from tests.compose.cluster import ComposeCluster
from tools.tree import ROOT

HEADING: Final = "## Containers of compose.yaml\n"
CAPABILITIES: Final = {
    "DAC_OVERRIDE": 1,
    "KILL": 5,
    "SETGID": 6,
    "SETUID": 7,
    "NET_BIND_SERVICE": 10,
    "NET_ADMIN": 12,
    "NET_RAW": 13,
    "SYS_PTRACE": 19,
    "SYS_ADMIN": 21,
    "PERFMON": 38,
    "BPF": 39,
}
"""Numbers of those that some container has (linux/capability.h)."""
USERS: Final = {"0": "root", "65534": "nobody"}
INSPECTED: Final = '{{index .Config.Labels "com.docker.compose.service"}} {{.State.Pid}}'
SHOW: Final = ("cat", "/proc/self/status", "/proc/self/mounts")


class Privileges(NamedTuple):
    """Powers of a process beyond those of others."""

    user: str
    capabilities: int
    """Those that it has, and could ever get, a bit each."""
    gains_none: bool
    """It gets no others by starting a program."""
    is_filtered: bool
    """A seccomp filter stands before its system calls."""
    writes_image: bool


def documented() -> dict[str, Privileges]:
    """Return what the table in docs/operations/security.md says of each container."""
    table = (ROOT / "docs/operations/security.md").read_text().partition(HEADING)[2].partition("\n#")[0]
    found = {}
    for row in re.findall(r"^\| (`.*) \|$", table, re.MULTILINE):
        services, user, capabilities = row.split(" | ")[:3]
        mask = sum(1 << CAPABILITIES[name] for name in re.findall(r"`(\w+)`", capabilities))
        for service in re.findall(r"`(\w+)`", services):
            found[service] = Privileges(user, mask, gains_none=True, is_filtered=True, writes_image=False)
    return found


def actual(cluster: ComposeCluster) -> dict[str, Privileges]:
    """Return what the kernel says of each container's process; who has ended is run once more."""
    ids = cluster.compose("ps", "--all", "--quiet").split()
    processes = cluster.engine.run("docker", "inspect", "--format", INSPECTED, *ids).split()
    found = {}
    for service, process in zip(processes[::2], processes[1::2], strict=True):
        if process != "0":
            said = cluster.engine.run(*(word.replace("self", process) for word in SHOW))
        else:
            said = cluster.compose("run", "--rm", "--no-deps", service, *SHOW)
        found[service] = _read(said)
    return found


def _read(said: str) -> Privileges:
    status: dict[str, str] = dict(re.findall(r"^(\w+):\s+(\S+)", said, re.MULTILINE))
    return Privileges(
        user=USERS.get(status["Uid"], status["Uid"]),
        capabilities=int(status["CapEff"], 16) | int(status["CapBnd"], 16),
        gains_none=status["NoNewPrivs"] == "1",
        is_filtered=status["Seccomp"] == "2",
        writes_image=re.search(r"^\S+ / \S+ ro\b", said, re.MULTILINE) is None,
    )
