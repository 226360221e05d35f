"""``cilia migrate cleanup`` on the kernel, in private namespaces and an empty cgroup."""

import json
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.kernel.datapath.attachments import attached_programs, program_name
from cilia.kernel.datapath.features import has_tcx
from cilia.kernel.datapath.links import AttachType
from cilia.runtime.net.netns import inside
from laboratory.ownership import record_as_owned
from tests.bpf.binding.cilium_node import CILIUM, OTHERS, SOURCE, STATE, CiliumNode
from tools.build import compile_bpf


@pytest.fixture
def node(tmp_path: Path) -> Iterator[CiliumNode]:
    (tmp_path / "programs.c").write_text(SOURCE)
    compile_bpf(tmp_path / "programs.c", tmp_path / "programs.o")
    root = subprocess.check_output(["findmnt", "-fnt", "cgroup2", "-o", "TARGET"], text=True).strip()
    cgroup = Path(tempfile.mkdtemp(prefix="cilia-test-", dir=root))
    record_as_owned(cgroup.name)
    (tmp_path / "cgroup").symlink_to(cgroup)
    holder = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-c", "echo; exec cat"]
    try:
        with subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdout
            assert process.stdout.readline()
            made = CiliumNode(process.pid, tmp_path)
            made.run(OTHERS)
            yield made
    finally:
        cgroup.rmdir()


def names(done: subprocess.CompletedProcess[str], outcome: str) -> list[str]:
    assert done.stdout, done.stderr
    return [each["name"] for each in json.loads(done.stdout) if each["outcome"] == outcome]


def test_migrate_cleanup_restores_node_to_state_before_cilium(node: CiliumNode) -> None:
    before = node.run(STATE)
    node.run(CILIUM)
    node.attach(
        "cil_sock4_connect CGROUP_INET4_CONNECT cgroup bpf/cilium/socketlb/links/cgroup/cil_sock4_connect",
        "cil_xdp_linked XDP lxc7 bpf/cilium/devices/lxc7/links/cil_xdp_entry",
    )
    with_cilium = node.run(STATE)
    dry = node.clean("--dry-run")
    assert node.run(STATE) == with_cilium != before
    done = node.clean("--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert node.run(STATE) == before
    assert names(done, "removed") == names(dry, "found")
    assert names(done, "kept") == ["00-multus.conf", "172.16.0.0/24 via 192.0.2.9"]
    assert names(node.clean("--yes"), "removed") == []


@pytest.mark.skipif(not has_tcx(), reason="the kernel has no TCX")
def test_migrate_cleanup_detaches_only_cilium_tcx_links(node: CiliumNode) -> None:
    node.run(CILIUM)
    node.attach(
        "other_tc TCX_EGRESS eth0 bpf/cilia/link",
        "cil_to_netdev TCX_EGRESS eth0 bpf/cilium/devices/eth0/links/cil_to_netdev",
        "cil_from_netdev TCX_INGRESS lxc_health bpf/cilium/endpoints/1/links/cil_from_container",
    )
    assert names(node.clean("--yes"), "failed") == []
    with inside(Path(f"/proc/{node.pid}/ns/net")):
        left = attached_programs(socket.if_nametoindex("eth0"), AttachType.TCX_EGRESS)
    assert [*map(program_name, left)] == ["other_tc"]


def test_migrate_cleanup_keeps_bpf_maps_if_program_detach_fails(node: CiliumNode) -> None:
    node.run(CILIUM)
    node.attach("cil_xdp_linked XDP lxc7 bpf/elsewhere/link")
    done = node.clean("--yes")
    assert (done.returncode, names(done, "failed")) == (1, ["cil_xdp_linked on lxc7"])
    assert "cilium_lxc" in node.run(STATE)


def test_migrate_cleanup_refuses_if_unconfirmed_path_is_wrong_or_cilium_runs(node: CiliumNode) -> None:
    node.run(CILIUM)
    before = node.run(STATE)
    assert "pass --yes" in node.clean().stderr
    assert "--bpffs cni is not on a file system of the type bpf" in node.clean("--yes", "--bpffs=cni").stderr
    running = node.clean("--yes", before="printf cilium-agent > /proc/$$/comm; trap : EXIT")
    assert (running.returncode, "is running (process" in running.stderr) == (1, True)
    with inside(Path(f"/proc/{node.pid}/ns/net")):
        api = socket.socket(socket.AF_UNIX)
    with api:
        api.bind(str(node.directory / "cilium.sock"))
        assert "its API socket is open" in node.clean("--yes").stderr
    assert node.run(STATE) == before
