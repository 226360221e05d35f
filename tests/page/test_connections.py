"""Tests the web page's rows, details, click filters and fading arrows against real connections."""

import re
import socket

import pytest
from playwright.sync_api import Locator, Page, expect

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from laboratory.page.browser import with_query
from laboratory.page.scenes import CLUSTER_IPS
from laboratory.policies import Policies
from tests.page.conftest import button, violations
from tests.page.pictures import THEMES

DB = CLUSTER_IPS["shop/db"]


def pod(cluster: LocalCluster, name: str) -> Pod:
    return next(each for each in cluster.pods if each.name == name)


def connect(client: Pod, address: str) -> socket.socket:
    """Start a connection. The kernel retransmits its SYN until the socket is closed."""
    opened = client.open_socket(socket.SOCK_STREAM, to=address)
    opened.connect_ex((address, 80))
    return opened


def fact(page: Page, title: str) -> Locator:
    return page.locator(f".facts dt:text-is('{title}') + dd")


@pytest.mark.parametrize("terms", ["", "--drops", "--to-service shop/db", "--drops --to-service shop/db"])
def test_web_ui_shows_blocked_connection_as_one_row_even_after_reload(
    page: Page, link: str, cluster: LocalCluster, terms: str
) -> None:
    client, server = pod(cluster, "edge/gateway-1"), pod(cluster, "shop/db")
    page.goto(with_query(link, filter=f"--from-workload edge/gateway --to-workload shop/db {terms}"))
    expect(page.locator("tbody tr").first).to_be_visible()
    with connect(client, DB) as opened:
        source = f"{client.ipv4}:{opened.getsockname()[1]}"
        row = page.locator("tbody tr", has_text=source)
        expect(row.get_by_title(re.compile(r"\d packets dropped"))).to_be_visible()
    text = f"edge/gateway-1{source}shop/db{server.ipv4}:80shop/db80/TCPdropped"
    expect(row).to_contain_text(text)
    page.reload()
    expect(row).to_contain_text(text)
    expect(button(page, "edge/gateway to shop/db, 80/TCP: dropped")).to_be_visible()
    page.locator("thead").hover()  # pauses the table
    row.locator(".opener").click()
    expect(fact(page, "Source")).to_have_text(f"edge/gateway-1{source}Deployment gateway")
    expect(fact(page, "Service")).to_have_text(f"shop/db{DB}:80")
    expect(fact(page, "Egress")).to_contain_text("forwarded on node1")
    expect(fact(page, "Ingress")).to_contain_text(re.compile("dropped on node2.*denied by default"))


def test_web_ui_forwarded_filter_hides_connections_that_the_server_drops(page: Page, link: str) -> None:
    page.goto(with_query(link, filter="--to-workload shop/db --verdict forwarded"))
    rows = page.locator("tbody tr")
    first = rows.first.locator(".address").first.text_content()
    expect(rows.nth(8).locator("xpath=following-sibling::tr").filter(has_text=first)).to_be_attached()
    assert not [text for text in rows.all_text_contents() if "edge/gateway" in text]


def test_service_map_arrow_shows_verdict_of_latest_connection(page: Page, link: str, cluster: LocalCluster) -> None:
    page.goto(with_query(link, **{"from": "edge/gateway", "to": "shop/db"}))
    expect(fact(page, "Source")).to_contain_text(re.compile(rf"{pod(cluster, 'edge/gateway-1').ipv4}:\d+"))
    expect(fact(page, "Destination")).to_have_text(f"shop/db{pod(cluster, 'shop/db').ipv4}:80StatefulSet db")
    fact(page, "Service").get_by_role("button").click()
    expect(page.get_by_label("Filter")).to_have_value("--to-service shop/db")
    expect(page.locator(".wire.dropped")).to_have_count(2)
    expect(page.locator(".wire.forwarded")).to_have_count(2)


def test_web_ui_shows_ingress_and_egress_verdicts_of_same_node_connection(page: Page, link: str) -> None:
    page.goto(with_query(link, filter="--from shop/frontend-1 --to shop/catalog-1"))
    page.locator(".opener").first.click()
    expect(fact(page, "Egress")).to_have_text("forwarded on node1allowed by shop/frontend")
    expect(fact(page, "Ingress")).to_have_text("forwarded on node1allowed by shop/backend")


def test_web_ui_shows_policy_and_direction_of_audited_flow(page: Page, link: str, cluster: LocalCluster) -> None:
    assert Policies(cluster).cilia("policy", "audit", "on", "--wait").returncode == 0
    try:
        page.goto(with_query(link, filter="--from-workload edge/gateway"))
        page.get_by_role("button", name="Audit", exact=True).click()
        button(page, "audit: edge/gateway-1 to shop/db").first.click()
        expect(fact(page, "Egress")).to_contain_text("forwarded on node1")
        expect(fact(page, "Ingress")).to_contain_text(re.compile("audit on node2.*shop/db"))
    finally:
        assert Policies(cluster).cilia("policy", "audit", "off", "--wait").returncode == 0


def test_web_ui_groups_pod_under_owning_workload_regardless_of_name(
    page: Page, link: str, cluster: LocalCluster
) -> None:
    client = cluster.pod("node2", "shop", "manual-run-29384756-x7k2p", {"app": "batch"}, owner="CronJob/batch")
    with connect(client, CLUSTER_IPS["shop/catalog"]):
        page.goto(with_query(link, filter="--from-pod shop/manual-run"))
        expect(page.locator(".workload", has=button(page, "Focus on shop/batch")).locator("text")).to_have_text(
            ["batch", "CronJob"]
        )
    name = page.locator("tbody").get_by_role("button", name=client.name, exact=True).first
    assert name.evaluate("(name) => name.scrollWidth <= name.clientWidth"), "the long name is cut off"


def test_web_ui_namespace_picker_also_lists_filtered_out_namespaces(page: Page, link: str) -> None:
    page.goto(with_query(link, filter="-n absent --drops"))
    picker = page.get_by_role("combobox", name="Namespace")
    expect(picker.locator("option")).to_have_text(["All namespaces", "absent", "edge", "shop"])
    page.keyboard.press("n")
    page.keyboard.press("ArrowDown")
    expect(page.get_by_label("Filter")).to_have_value("--drops --namespace edge")
    expect(page.locator(".wire")).to_have_count(2)
    picker.select_option(label="All namespaces")
    expect(page.locator(".wire")).to_have_count(4)


def test_web_ui_flow_values_become_filters_by_click_or_keyboard(page: Page, link: str, cluster: LocalCluster) -> None:
    page.goto(link)
    field, table, address = page.get_by_label("Filter"), page.locator("tbody"), pod(cluster, "shop/db").ipv4
    table.get_by_role("button", name=address, exact=True).first.press("Enter")
    expect(field).to_have_value(f"--to-ip {address}")
    expect(page.locator(".wire")).to_have_count(4)
    page.locator("thead").hover()
    table.get_by_title("--from edge/gateway-1").first.click(modifiers=["Shift"])
    expect(page.locator(".wire")).to_have_count(3)
    expect(table.locator("tr").first).to_be_visible()
    for key in ("t", "ArrowLeft", "Enter"):
        page.keyboard.press(key)
    expect(field).to_have_value(f"--to-ip {address} --not --from edge/gateway-1 --to-port 80/TCP")
    expect(field).to_be_focused()
    button(page, "Clear").click()
    expect(page.locator(".wire")).to_have_count(9)


def test_every_web_ui_flow_detail_value_works_as_filter(page: Page, link: str) -> None:
    page.goto(with_query(link, filter="--from edge/gateway-1 --to shop/db"))
    page.locator(".opener").first.click()
    source = str(fact(page, "Source").locator(".address").text_content())
    titles = page.locator(".details .value").evaluate_all("all => all.map((each) => each.title)")
    terms = [title.removeprefix("Filter by ").partition(" (")[0] for title in titles]
    page.goto(with_query(link, filter=" ".join(terms)))
    expect(page.locator("tbody tr").first).to_contain_text(source)


def test_service_map_arrow_fades_when_traffic_stops(page: Page, link: str, paused: set[str]) -> None:
    page.goto(link)
    expect(page.locator(".wire:not(.idle)")).to_have_count(9)
    paused |= {"shop/cart-2", "edge/monitoring"}
    try:
        wire = button(page, "shop/cart to shop/db, 80/TCP: forwarded, idle")
        expect(wire.locator(".stroke")).to_have_css("opacity", "0.28")
        page.reload()
        expect(page.locator(".wire.idle")).to_have_count(2)
        button(page, "edge/monitoring to shop/catalog, 80/TCP: dropped, idle").press("Enter")
        expect(page.get_by_text(re.compile(r"No traffic for \d+ s\."))).to_be_visible()
        expect(fact(page, "Service")).to_contain_text("shop/catalog")
    finally:
        paused.clear()
    expect(page.locator(".wire:not(.idle)")).to_have_count(9)


def test_web_ui_legend_explains_badges(page: Page, link: str) -> None:
    page.goto(link)
    button(page, "Legend").press("Enter")
    entry = page.get_by_text("Two links to this workload or namespace are dropped.")
    expect(entry).to_be_visible()
    for theme in THEMES:
        page.emulate_media(color_scheme=theme)
        assert violations(page) == []
    page.keyboard.press("Escape")
    expect(entry).to_be_hidden()
