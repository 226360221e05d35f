"""Tests how the ``monitor`` and ``flows`` commands report real packets."""

import pytest

from cilia.cli.localcluster.pod import Pod
from tests.cluster.commands.shell import Shell, isolate, pings

pytestmark = pytest.mark.cluster


def test_cilia_monitor_drop_line_shows_pods_direction_policies_and_explain_command(
    cilia: Shell, web: Pod, db: Pod
) -> None:
    cilia("apply -f - --wait", isolate("db"))
    drop = "node2: shop/web-1 -> shop/db ICMP echo DROPPED at ingress of shop/db: denied by default (shop/db)"
    with cilia.following("monitor --from-label app=web --not --verdict FORWARDED") as shows:
        shows("listening")
        assert not pings(web, db.ipv4)
        shows(drop)
    told, command = cilia("monitor --last 1 --to-pod shop/db --drops").out.splitlines()
    assert told.endswith(drop)
    assert "8/ICMP: DENIED" in cilia(command.strip().removeprefix("cilia ")).out
    cilia.until(f"flows --from-ip {web.ipv4} --drops", "shop/web shop/db 8/ICMP ingress denied by default (shop/db)")
    assert cilia("flows --last 1 -o json").json


def test_cilia_monitor_shows_reply_with_reverse_arrow_and_pod_names(cilia: Shell, web: Pod, db: Pod) -> None:
    assert pings(web, db.ipv6)
    reply = "shop/web-1 <- shop/db ICMPV6 echo reply FORWARDED"
    assert " -> " not in cilia.until(f"monitor --since 5m --reply --ip {db.ipv6}", reply).out


def test_cli_shows_unused_pod_ip_as_unassigned_instead_of_world(cilia: Shell, web: Pod, db: Pod) -> None:
    cilia("apply -f - --wait", isolate("web", egress=[{}]))
    for address, kind in ((f"{db.ipv6}ff", "unassigned"), ("10.244.255.7", "unassigned"), ("192.0.2.7", "world")):
        assert not pings(web, address)
        cilia.until(f"monitor --last 1 --to-ip {address}", f"shop/web-1 -> {address} ({kind})")


def test_router_icmp_error_is_not_shown_as_allowed_flow(cilia: Shell, web: Pod) -> None:
    assert not pings(web, "172.31.0.1", "-t", "1")
    run = cilia.until("monitor --last 1 --to-pod shop/web", "ICMP error 'time exceeded' about ICMP RELATED")
    assert "allowed" not in run.out
