"""Real SSH sessions under host policies that allow them, and under those that cut them."""

import subprocess
from contextlib import contextmanager

import pytest

from cilia.contracts.host_policy import HostState
from cilia.runtime.net.readiness import readable
from laboratory.balancing.control import text_of
from laboratory.dns.servers import inside
from laboratory.wait import block_until
from tests.cluster.host_firewall.scene import DENY_ALL, cidrs, host_policy, rule, run_in

pytestmark = pytest.mark.cluster


@pytest.fixture
def ssh(scene, tmp_path):
    """Run Dropbear on node2, with a private /root; yield the command by which the world logs in."""
    key, host_key = tmp_path / "key", tmp_path / "host-key"
    subprocess.run(("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key), check=True)
    subprocess.run(("dropbearkey", "-t", "ed25519", "-f", host_key), check=True, capture_output=True)
    script = (
        f"mount -t tmpfs -o mode=700 home /root && install -D -m 600 {key}.pub /root/.ssh/authorized_keys && "
        f"exec dropbear -F -E -s -r {host_key} -P {tmp_path}/pid"
    )
    options = ("BatchMode=yes", "ConnectTimeout=3", "StrictHostKeyChecking=no", f"UserKnownHostsFile={tmp_path}/known")
    client = ("ssh", "-F", "none", "-i", str(key), "-oIdentityAgent=none", *(f"-o{each}" for each in options))
    with subprocess.Popen(
        inside(scene.node, "unshare", "--mount", "--pid", "--kill-child", "sh", "-c", script)
    ) as server:
        try:
            block_until(lambda: run_in(scene.node, "ss", "-Hlnt", "sport = 22"))
            yield inside(scene.world, *client, f"root@{scene.node.ipv4}")
        finally:
            server.kill()


def logs_in(ssh):
    return subprocess.run([*ssh, "true"], check=False, stdin=subprocess.DEVNULL, timeout=60).returncode == 0


@contextmanager
def session(ssh):
    """Log in, and yield a function that checks whether the session responds."""

    def responds():
        client.stdin.write(b"?")
        return bool(readable([client.stdout], 30)) and client.stdout.read(1) == b"?"

    with subprocess.Popen([*ssh, "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as client:
        try:
            assert responds()
            yield responds
        finally:
            client.terminate()


def allow_ssh(scene):
    scene.apply(host_policy(ingress=[rule(22, fromCIDR=cidrs(scene.world))], egress=[{}]))


async def test_session_survives_its_first_policy_and_rolls_back_one_that_cuts_it(scene, policies, ssh):
    with session(ssh) as responds:
        allow_ssh(scene)
        assert responds()
        refused = policies.cilia("policy", "apply", "-f", "-", text=text_of(DENY_ALL))
        assert refused.returncode
        assert "--force" in refused.stderr
        scene.apply(DENY_ALL, options=())
        await scene.wait_for(HostState.PROBATION, "node2")
        assert not logs_in(ssh)
        await scene.wait_for(HostState.ROLLED_BACK, "node2")
        assert "SSH" in scene.hosts()["node2"].reason
        assert logs_in(ssh)
        assert responds()
    await scene.wait_for(HostState.CONFIRMED, "node1", "node3")


async def test_kernel_lets_ssh_back_in_after_the_probation_of_a_dead_agent(scene, ssh):
    allow_ssh(scene)
    scene.apply(DENY_ALL, options=["--confirm"])
    await scene.wait_for(HostState.PROBATION, "node2")
    scene.cluster.kill("agent/node2")
    assert not logs_in(ssh)
    block_until(lambda: logs_in(ssh))
    scene.cluster.start("agent/node2")
    await scene.wait_for(HostState.ROLLED_BACK)
    assert logs_in(ssh)
    for state in (HostState.PROBATION, HostState.CONFIRMED):
        scene.cilia("policy", "confirm")
        await scene.wait_for(state)
    assert not logs_in(ssh)
