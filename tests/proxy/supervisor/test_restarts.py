"""Restarts, upgrades and failures of the supervisor and of Envoy."""

import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from cilia.envoy.processes import LOOKUP_PIN, read_birth
from cilia.model.http.files import PROXY_DEVICE, STATE_FILE
from laboratory.programs.envoy import envoy_path
from laboratory.wait import block_until
from tests.proxy.supervisor.node import SECOND, get, ip, listener
from tools.tree import ROOT


@contextmanager
def no_failed_request(node):
    """Send requests for /a on new connections, and on one that is kept as long as HTTP allows."""
    done = threading.Event()

    def send():
        kept, answers = node.connect(), set()
        while not done.wait(0.005):
            kept = kept if kept.sock else node.connect()
            answers |= {node.get("/a"), get(kept, "/a")}
        with closing(kept):
            return answers

    with ThreadPoolExecutor() as pool:
        answers = pool.submit(send)
        try:
            yield
        finally:
            done.set()
        assert answers.result() == {200}


def restart(node, number=signal.SIGKILL):
    node.supervisor.send_signal(number)
    assert node.supervisor.wait() == (0 if number == signal.SIGTERM else -number)
    node.start()
    return node.wait_until_served()


def install(path, script):
    path.with_suffix(".new").write_text(f"#!/bin/sh\n{script}\n")
    path.with_suffix(".new").chmod(0o755)
    return str(path.with_suffix(".new").replace(path))


def test_restarted_supervisor_adopts_running_envoy_without_resending_config(node):
    node.serve(listener("/a"))
    before, connection = (node.envoys(), node.entry()), node.connect()
    with no_failed_request(node):
        for number in signal.SIGKILL, signal.SIGTERM:
            status = restart(node, number)
            assert (status.updates, status.problems) == (0, ())
        node.apply(listener("/a|/b"), listener("/c", SECOND))
    assert (get(connection, "/b"), node.get("/c", SECOND)) == (200, 200)
    assert (node.envoys(), node.entry()) == before


def test_draining_envoy_still_receives_rule_updates(node):
    node.serve(listener("/a|/b"))
    (old,), idle = node.envoys(), node.connect()
    assert get(idle, "/b") == 200
    with no_failed_request(node):
        node.apply(listener("/a|/b"), workers=2)
        block_until(lambda: len(node.envoys()) == 2)
        restart(node)
        node.apply(listener("/a"))
        assert get(idle, "/b") == 403
        idle.close()
        block_until(lambda: old not in node.envoys())
    assert (read_birth(old), node.status().problems) == (None, ())


def test_stopping_proxy_container_waits_for_replacement_to_drain_its_envoy(node, tmp_path):
    install(tmp_path / "cilia-proxy", f'exec {sys.executable} -m services.proxy "$@"')
    variables = f"PATH={tmp_path}:{os.environ['PATH']}", "HANDOVER_SECONDS=60"
    command = "env", *variables, ROOT / "deploy/cilia-proxy-on-demand", node.directory
    first = node.run(*command)
    node.write(listener("/a"))
    node.wait_until_served()
    (old,) = node.envoys()
    with no_failed_request(node):
        node.run(*command)
        first.terminate()
        assert (first.wait(), read_birth(old)) == (0, None)
    assert (len(node.envoys()), node.status().problems) == (1, ())


def test_broken_envoy_binary_leaves_old_envoy_serving(node, tmp_path):
    node.serve(listener("/a"))
    before, program = node.envoys(), tmp_path / "envoy"
    with no_failed_request(node):
        (problem,) = node.apply(listener("/a"), envoy=str(program)).problems
        assert f"proxy.envoy = '{program}': no such program; the previous Envoy still serves" in problem
        install(program, "exit 3")
        node.wait_for_problem("exited with code 3")
        node.apply(listener("/a|/b"))
        assert (node.get("/b"), node.envoys()) == (200, before)
        program.unlink()
        program.symlink_to(envoy_path())
        block_until(lambda: node.envoys() != before)
        assert node.status().problems == ()


def test_envoy_of_an_untested_version_is_reported_and_never_started(node, tmp_path):
    version = 'echo "envoy  version: 0a1b/1.99.0/Clean/RELEASE/BoringSSL"'
    untested = install(tmp_path / "envoy", f'[ "$1" = --version ] && {version} || exec {envoy_path()} "$@"')
    problem = "it is Envoy 1.99, with which HTTP and TLS rules are not tested; install 1.37 to 1.40"
    node.write(listener("/a"), envoy=untested)
    node.start()
    assert node.wait_for_problem(f"{problem}; proxied ports refuse connections").generation == 0
    assert node.envoys() == []
    node.write(listener("/a"), envoy=str(envoy_path()))
    node.wait_until_served()
    before = node.envoys()
    node.apply(listener("/b"), envoy=untested)
    node.wait_for_problem(f"{problem}; the previous Envoy still serves connections")
    assert (node.get("/a"), node.get("/b"), node.envoys()) == (403, 200, before)


def test_dead_or_frozen_envoy_is_reported_and_restarted(node):
    node.serve(listener("/a"))
    (first,) = node.envoys()
    node.supervisor.send_signal(signal.SIGSTOP)
    os.kill(first, signal.SIGKILL)
    block_until(lambda: not read_birth(first))
    with pytest.raises(ConnectionError):
        node.get("/a")
    node.supervisor.send_signal(signal.SIGCONT)
    node.wait_for_problem("Envoy was ended by signal 9")
    node.wait_until_served()
    assert (node.get("/a"), node.get("/b")) == (200, 403)
    os.kill(node.envoys()[0], signal.SIGSTOP)
    node.write(listener("/b"))
    assert node.wait_for_problem("does not respond").generation == 0
    node.wait_until_served()
    assert (node.get("/a"), node.get("/b")) == (403, 200)


def test_l7_proxy_keeps_last_rules_after_crash_with_corrupt_state_file(node):
    node.serve(listener("/a"))
    for content in b"", b"\xff", b'{"generation": 2}':
        (node.directory / STATE_FILE).write_bytes(content)
        assert node.wait_for_problem(f"failed to read {STATE_FILE}").generation == 1
    node.supervisor.kill()
    os.kill(node.envoys()[0], signal.SIGKILL)
    restart(node)
    assert (node.get("/a"), node.get("/b")) == (200, 403)
    assert node.apply(listener("/b")).problems == ()


@pytest.mark.parametrize("is_running", [True, False])
def test_deleting_l7_proxy_state_file_shuts_proxy_down(node, is_running):
    node.serve()
    (envoy,) = node.envoys()
    if not is_running:
        node.supervisor.kill()
        node.supervisor.wait()
    (node.directory / STATE_FILE).unlink()
    if not is_running:
        node.start()
    assert node.supervisor.wait() == 0
    assert (read_birth(envoy), node.entry().ifindex, list(node.directory.iterdir())) == (None, 0, [])
    assert PROXY_DEVICE not in ip(node.netns, "link")
    assert not (node.pins / LOOKUP_PIN).exists()
