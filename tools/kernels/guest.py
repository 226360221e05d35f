"""Runs the data plane's tests in a QEMU guest, and reports results as JSON on a serial port."""

import ctypes
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

RESULTS: Final = Path("/dev", os.environ.get("CILIA_RESULTS", "ttyS1"))
POWER_OFF: Final = 0x4321FEDC
"""LINUX_REBOOT_CMD_POWER_OFF of reboot(2)."""
TEST_SECONDS: Final = 2400
"""Limit for one test. Compiling the data plane takes a guest 3 minutes, or 15 on a busy host."""
PYTEST: Final = ("-m", "pytest", "-q", "-p", "no:cacheprovider", "--timeout", str(TEST_SECONDS), "--durations", "10")
STEPS: Final = {
    "load": ("-m", "tools.complexity", "--check"),
    "binding": (*PYTEST, "tests/bpf/binding"),
    "sockets": (*PYTEST, "tests/bpf/sockets"),
    "packets": (*PYTEST, "tests/bpf/table", "tests/bpf/datapath", "tests/bpf/internal"),
    "dns": (*PYTEST, "tests/bpf/dns"),
    "host": (*PYTEST, "tests/bpf/host"),
    "egress": (*PYTEST, "tests/bpf/egress_nat", "tests/bpf/egress_source"),
    "encrypt": (*PYTEST, "tests/bpf/wireguard", "-k", "not userspace"),
    "ipsec": (*PYTEST, "tests/bpf/external/test_ipsec.py"),
    "peers": ("-m", "bench.encryption.peers"),
    "fuzz": ("-m", "tests.bpf.fuzz", "--packets", "2000"),
    "agent": (*PYTEST, "tests/cluster/agent/test_agent.py", "-k", "talks or killed or deleted or denied"),
}
"""Python's arguments for each step, in order. Later steps exercise more of Cilia."""


def report(**result: object) -> None:
    """Send a result to the host."""
    with RESULTS.open("a") as out:
        out.write(json.dumps(result) + "\n")


def perform(step: str, arguments: tuple[str, ...]) -> None:
    """Run one step, copy its output to the console as it comes, and report its last line."""
    began, lines = time.monotonic(), []
    print(f"--- {step}", flush=True)
    command = [sys.executable, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        for line in process.stdout or ():
            print(line, end="", flush=True)
            lines.append(line)
    seconds = round(time.monotonic() - began, 1)
    report(step=step, passed=process.returncode == 0, seconds=seconds, detail=summary("".join(lines)))


def summary(output: str) -> str:
    """Return the last line of a step's output, without pytest's duration."""
    lines = [line for line in output.splitlines() if line.strip()]
    return " ".join(re.sub(r" in [\d.:s() ]+$", "", lines[-1].rstrip()).split()) if lines else ""


def planned(wanted: Collection[str], *, accept: bool) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the wanted steps with their arguments, in the order of STEPS.

    ``accept``: costs are measured and not compared with the records.
    """
    for step, arguments in STEPS.items():
        if step in wanted:
            yield step, arguments[:-1] if accept and arguments[-1] == "--check" else arguments


def attachment() -> str:
    """Return the means by which programs are attached on this kernel."""
    from cilia.kernel.datapath.features import missing_features

    return "clsact" if any("TCX" in missing for missing in missing_features()) else "TCX"


def prepare_arm64() -> None:
    """Compile the native parts, which the host cannot, and let pytest use both CPUs.

    An arm64 guest runs alone and for long, so its console names each test that ends.
    """
    from tools.build import build_extension, build_plugin

    build_extension()
    build_plugin()
    os.environ["PYTEST_ADDOPTS"] = "-n 2 --dist loadfile -o verbosity_test_cases=1"


def main() -> None:
    os.environ.update(PATH="/usr/sbin:/usr/bin:/sbin:/bin", HOME="/tmp", PYTHONDONTWRITEBYTECODE="1")
    if os.uname().machine == "aarch64":
        prepare_arm64()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    report(step="boot", passed=True, seconds=time.monotonic(), detail=attachment())
    wanted = os.environ.get("CILIA_STEPS", "").split(",")
    for step, arguments in planned(wanted, accept="CILIA_ACCEPT" in os.environ):
        perform(step, arguments)
    measured = subprocess.run(
        [sys.executable, "-m", "tools.complexity"], stdout=subprocess.PIPE, text=True, check=False
    )
    report(complexity=measured.stdout)


if __name__ == "__main__":
    try:
        main()
    finally:
        sys.stdout.flush()
        os.sync()
        ctypes.CDLL(None).reboot(POWER_OFF)
