"""Shows why Cilia does not load its data plane with bcc: missing features, import time and memory.

Run ``python -m tools.proofs.bcc``. bcc is only available as a distribution package, so it runs in
the system's interpreter. Each attempt has its own process, because a fatal LLVM error kills it.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from cilia.cli.commands.trace.tracer import SYSTEM_PYTHON
from cilia.kernel.datapath.drops.child import make_headers

MEASURE = """
import time; start = time.perf_counter()
{load}
rss = next(line for line in open("/proc/self/status") if line.startswith("VmRSS")).split()[1]
print(f"{{(time.perf_counter() - start) * 1e3:.0f}} ms, RSS {{int(rss) / 1024:.0f}} MiB")
"""

COMPILE = """
import os, sys
from bcc import BPF
program = BPF(text=sys.stdin.read(), cflags=["-Wno-macro-redefined"])
program.load_func("run", BPF.SCHED_CLS)
"""

HEAD = "#include <uapi/linux/bpf.h>\nBPF_ARRAY(words, u32, 4);\n"

FEATURES = {
    "a plain program (must pass)": HEAD + "int run(struct __sk_buff *skb) { return 0; }",
    "const volatile configuration": HEAD
    + "const volatile u32 answer = 7;\nint run(struct __sk_buff *skb) { return answer; }",
    "a global variable": HEAD + "static u32 seen;\nint run(struct __sk_buff *skb) { return seen++; }",
    "a subprogram": HEAD
    + "static __attribute__((noinline)) int sub(struct __sk_buff *skb) { return skb->len; }\n"
    + "int run(struct __sk_buff *skb) { return sub(skb) + sub(skb); }",
    "a callback (bpf_loop)": HEAD
    + "static int each(u32 i, void *context) { return 0; }\n"
    + "int run(struct __sk_buff *skb) { return bpf_loop(4, each, 0, 0); }",
    "bpf_redirect_neigh with its four arguments": HEAD
    + "int run(struct __sk_buff *skb) { return bpf_redirect_neigh(1, 0, 0, 0); }",
}

TELLING = ("error:", "ERROR", "LLVM", "invalid", "expected=", "unknown", "Exception:")
"""Words of lines that name an error."""
LONGEST = 120
"""Characters of an error that are shown."""


def attempt(text: str, headers: Path) -> str:
    """Compile and load ``text`` in a child; return "ok", or why it failed."""
    ran = subprocess.run(
        [SYSTEM_PYTHON, "-W", "ignore", "-c", COMPILE],
        input=text,
        capture_output=True,
        text=True,
        check=False,
        env={"BCC_KERNEL_SOURCE": str(headers), "PATH": "/usr/bin:/bin"},
    )
    return outcome(ran.returncode, ran.stderr)


def outcome(returncode: int, stderr: str) -> str:
    """Return "ok", or how a child ended with the first line that names an error."""
    if returncode == 0:
        return "ok"
    how = f"the process dies of signal {-returncode}: " if returncode < 0 else "refused: "
    lines = [line.strip() for line in stderr.splitlines() if line.strip()]
    telling = [line for line in lines if any(word in line for word in TELLING)]
    return how + (telling or lines or ["no message"])[0][:LONGEST]


def measure(python: str, load: str) -> str:
    """Return time and memory that an import takes in a fresh interpreter."""
    ran = subprocess.run(
        [python, "-W", "ignore", "-c", MEASURE.format(load=load)], capture_output=True, text=True, check=False
    )
    return ran.stdout.strip() or f"failed: {ran.stderr.strip().splitlines()[-1]}"


def main() -> int:
    present = subprocess.run([SYSTEM_PYTHON, "-W", "ignore", "-c", "import bcc"], capture_output=True, check=False)
    if present.returncode:
        print("bcc isn't installed: apt-get install python3-bpfcc (the bcc of PyPI is another thing)")
        return 0
    with tempfile.TemporaryDirectory() as scratch:
        headers = Path(scratch)
        make_headers(headers)
        for feature, text in FEATURES.items():
            print(f"bcc: {feature}: {attempt(text, headers)}")
    print("bcc: TCX: no call for it (BPF.attach_* knows neither attach type 46 nor 47)")
    print(f"bcc: import: {measure(SYSTEM_PYTHON, 'import bcc')}")
    print(
        f"ours: import: {measure(sys.executable, 'import cilia.kernel.datapath.objects, cilia.kernel.datapath.links')}"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
