"""A node in private namespaces, with the state that Cilium and other programs leave behind."""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

PROGRAMS: Final = {
    **dict.fromkeys(("cil_from_netdev", "cil_to_netdev", "other_tc"), "tc"),
    **dict.fromkeys(("cil_xdp_entry", "cil_xdp_linked", "other_xdp"), "xdp"),
    **dict.fromkeys(("cil_sock4_connect", "other_connect"), "cgroup/connect4"),
    "cil_sock4_post_bind": "cgroup/post_bind4",
}
"""Name -> section. The programs only return 1."""
SOURCE: Final = "".join(
    f'int {name}(void);\n__attribute__((section("{section}"))) int {name}(void) {{ return 1; }}\n'
    for name, section in PROGRAMS.items()
)
ATTACH: Final = """
import os, socket, sys
from pathlib import Path
from cilia.kernel.datapath.links import AttachType, Link
from cilia.kernel.datapath.programs import Program
for name, hook, where, pin in map(str.split, sys.argv[1:]):
    target = os.open(where, os.O_RDONLY) if where == "cgroup" else socket.if_nametoindex(where)
    Path(pin).parent.mkdir(parents=True, exist_ok=True)
    Link.attach(Program.open_pinned(Path("bpf/all", name)), AttachType[hook], target).pin(Path(pin))
"""
OTHERS: Final = """
mkdir bpf cni; mount -t bpf bpf bpf; mkdir -p bpf/tc/globals
bpftool prog loadall programs.o bpf/all
bpftool map create bpf/tc/globals/other type array key 4 value 4 entries 1 name other
echo 1 > /proc/sys/net/ipv6/conf/default/addr_gen_mode
ip link add eth0 type veth peer name eth1; ip link add lxc7 type veth peer name lxcbr0
for device in lo eth0 eth1; do ip link set $device up; done
ip address add 192.0.2.2/24 dev eth0; ip address add 2001:db8::2/64 dev eth0 nodad
ip route add 10.60.9.0/24 via 192.0.2.9 proto static
ip route add 172.16.0.0/24 via 192.0.2.9 proto kernel
ip route add default via 192.0.2.1 table 200; ip rule add fwmark 7 table 200 priority 1
tc qdisc add dev eth0 clsact
tc filter add dev eth0 ingress prio 1 handle 2 bpf da pinned bpf/all/other_tc
ip link set lxcbr0 xdpgeneric pinned bpf/all/other_xdp
bpftool cgroup attach cgroup connect4 pinned bpf/all/other_connect multi
for iptables in $IPTABLES; do
    $iptables -N KUBE-FIREWALL; $iptables -A INPUT -m comment --comment "not -j CILIUM_INPUT" -j KUBE-FIREWALL
    $iptables -t mangle -A PREROUTING -j ACCEPT
done
echo '{"type": "bridge"}' > cni/10-bridge.conf
echo '{"delegates": [{"type": "cilium-cni"}]}' > cni/00-multus.conf
"""
CILIUM: Final = """
ip link add cilium_host type veth peer name cilium_net; ip link set cilium_host up
ip link add cilium_vxlan type vxlan external dstport 8472
ip link add lxc0123456789ab type veth peer name pod; ip link add lxc_health type veth peer name health
ip address add 10.60.0.1/32 dev cilium_host
ip route add 10.60.0.0/24 via 10.60.0.1 dev cilium_host proto kernel
ip route add 10.60.1.0/24 via 192.0.2.3 proto kernel; ip route add fd60:0:0:1::/64 via 2001:db8::3 proto kernel
for ip in "ip -4" "ip -6"; do
    $ip rule add fwmark 0x200/0xf00 table 2004 priority 9 protocol kernel
    $ip rule add fwmark 0xd00/0xf00 table 200 priority 1 protocol kernel
    $ip route add local default dev lo table 2004 proto kernel
    $ip rule add table local priority 100 protocol kernel; $ip rule del priority 0
done
tc filter add dev eth0 ingress prio 1 handle 1 bpf da pinned bpf/all/cil_from_netdev
ip link set eth0 xdpgeneric pinned bpf/all/cil_xdp_entry
bpftool cgroup attach cgroup post_bind4 pinned bpf/all/cil_sock4_post_bind
mkdir bpf/cilium
for map in tc/globals/cilium_lxc cilium/calls; do
    bpftool map create bpf/$map type array key 4 value 4 entries 1 name cilium
done
for iptables in $IPTABLES; do
    $iptables -N CILIUM_INPUT; $iptables -N OLD_CILIUM_INPUT; $iptables -A CILIUM_INPUT -j ACCEPT
    $iptables -I INPUT -m comment --comment "cilium-feeder: CILIUM_INPUT" -j CILIUM_INPUT
    $iptables -t mangle -N CILIUM_PRE_mangle; $iptables -t mangle -I PREROUTING -j CILIUM_PRE_mangle
done
echo '{"plugins": [{"type": "cilium-cni"}]}' > cni/05-cilium.conflist
"""
STATE: Final = """
ip -o link | cut -d: -f2; ip link | grep prog/xdp
for ip in "ip -4" "ip -6"; do $ip -d rule; $ip route show table all; done
tc filter show dev eth0 ingress; bpftool cgroup show cgroup; find bpf cni | sort
for iptables in $IPTABLES; do $iptables -S; $iptables -t mangle -S; done
"""
_PRELUDE: Final = """
export XTABLES_LOCKFILE=$PWD/xtables.lock
IPTABLES="iptables-nft ip6tables-nft"
[ ! -e /proc/net/ip6_tables_names ] || IPTABLES="$IPTABLES iptables-legacy ip6tables-legacy"
"""


@dataclass(frozen=True)
class CiliumNode:
    """The namespaces of a process, and a directory with ``bpf``, ``cgroup`` and ``cni``."""

    pid: int
    directory: Path

    def attempt(self, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a shell script on the node."""
        enter = ("nsenter", f"--target={self.pid}", "--net", "--mount", f"--pid=/proc/{self.pid}/ns/pid_for_children")
        shell = ("sh", "-ec", f'cd "$0"{_PRELUDE}{script}', str(self.directory), *arguments)
        return subprocess.run([*enter, *shell], input="", capture_output=True, text=True, check=False)

    def run(self, script: str, *arguments: str) -> str:
        """Run a shell script that must succeed, and return its output."""
        done = self.attempt(script, *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def attach(self, *links: str) -> None:
        """Create pinned links, each given as ``program hook target pin``."""
        self.run('"$@"', sys.executable, "-c", ATTACH, *links)

    def clean(self, *options: str, before: str = "") -> subprocess.CompletedProcess[str]:
        """Run the cleanup on the node's own directories, after a script."""
        paths = ("--bpffs=bpf", "--cgroup=cgroup", "--cni-directory=cni")
        networks = ("--pod-network=10.60.0.0/16", "--pod-network=fd60::/48")
        cilia = (sys.executable, "-m", "cilia.cli.commands.cli", "migrate", "cleanup", "-o", "json")
        return self.attempt(f'{before}\n"$@"', *cilia, *paths, *networks, *options)
