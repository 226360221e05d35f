"""The machines of docs/getting-started/systemd.md, prepared with only the wheel in /opt/cilia."""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace, ip
from cilia.cli.localcluster.programs import find_program
from laboratory.programs.envoy import envoy_path
from laboratory.programs.systemd import boot
from laboratory.wait import block_until
from tools.dist import build_packages
from tools.tree import ROOT

ADDRESSES = {"admin": 100, "cp1": 1, "cp2": 2, "cp3": 3, "node1": 11, "node2": 12}
PATH = "/usr/local/bin:/usr/sbin:/usr/bin"


def blocks(page):
    """Return the hosts and the script of each shell block of a page."""
    found = re.findall(r"```sh\n(.*?)\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    return [(first.removeprefix("# on ").split(), script) for first, script in found]


class Site:
    def __init__(self, switch):
        self.switch = switch
        self.machines = {}
        self.profiles = dict.fromkeys(ADDRESSES, "")

    def attempt(self, host, script):
        shell = ("env", "-i", f"PATH={PATH}", "HOME=/var/tmp", "bash", "-eo", "pipefail", "-c")
        return self.machines[host].run(*shell, f"umask 022\n{self.profiles[host]}{script}")

    def run(self, host, script):
        done = self.attempt(host, script)
        assert done.returncode == 0, f"{host}: {script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def retry(self, host, script):
        def succeeds():
            done = self.attempt(host, script)
            print(done.stdout + done.stderr if done.returncode else "", end="")
            return not done.returncode

        block_until(succeeds)

    def follow(self, steps):
        """Run blocks as they are printed, once each."""
        for hosts, script in steps:
            for host in hosts:
                self.run(host, script)
                if script.startswith("export "):
                    self.profiles[host] += script

    def set_link(self, host, state):
        ip(f"-n {self.switch}", [f"link set {host} {state}"])


def install(directory):
    """Run the page's first block once for all machines, where pip can reach its index."""
    shutil.copy(build_packages(directory / "dist").wheel, directory)
    (directory / "opt").mkdir()
    script = f"umask 022; mount --bind {directory}/opt /opt\n{blocks('getting-started/systemd.md')[0][1]}"
    command = ("unshare", "--mount", "bash", "-ec", script)
    subprocess.run(command, cwd=directory, env=os.environ | {"PATH": PATH}, check=True)
    shutil.copy(envoy_path(), directory / "opt/cilia/share")  # the machines' /root is empty
    return directory / "opt/cilia"


def start_sshd(site, directory):
    """Let root on admin log in to the other machines, by name."""
    key = directory / "key"
    subprocess.run(("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key), check=True)
    for host in ADDRESSES:
        site.run(host, f"mount -t tmpfs -o mode=700 home /root; install -D {key}.pub /root/.ssh/authorized_keys")
        site.run(host, "mkdir -p /etc/dropbear; dropbear -R -s")
    hosts = "".join(f"Host {host}\nHostName 10.0.0.{number}\n" for host, number in ADDRESSES.items())
    site.machines["admin"].write(
        "/etc/ssh/ssh_config", f"IdentityFile {key}\nStrictHostKeyChecking accept-new\n{hosts}"
    )


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    installation = install(directory)
    made = Site(f"cilia-site-{os.getpid()}")
    with ExitStack() as stack:
        create_namespace(made.switch)
        stack.callback(delete_namespace, made.switch)
        ip(f"-n {made.switch}", ["link add br0 up type bridge"])
        for host, number in ADDRESSES.items():
            create_namespace(network := f"{made.switch}-{host}")
            stack.callback(delete_namespace, network)
            ip(f"-n {made.switch}", [f"link add name {host} up master br0 type veth peer eth0 netns {network}"])
            ip(f"-n {network}", [f"address add 10.0.0.{number}/24 dev eth0", "link set eth0 up"])
            ip(f"-n {network}", ["route add default via 10.0.0.254"])
            log = directory / f"{host}.log"
            made.machines[host] = stack.enter_context(boot(network, network, log, installation=installation))
            made.run(host, f"hostname {host}; install {find_program('nats-server')} /usr/local/bin")
        start_sshd(made, directory)
        yield made
        for host, machine in made.machines.items():
            (directory / f"{host}.output").write_text(machine.output())
