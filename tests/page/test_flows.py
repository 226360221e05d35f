"""Tests the web page's map, table, explanation, what-if and history against sample traffic."""

import re

from playwright.sync_api import Page, expect

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.demo.shop import ALLOWED, REQUESTS
from cilia.contracts.names import workload_name
from laboratory.page.browser import with_query
from laboratory.policies import Policies
from tests.page.conftest import button
from tests.page.pictures import WITHOUT_CART

SCRAPE = "edge/monitoring to shop/catalog, 80/TCP"


def test_service_map_shows_exactly_the_observed_flows_and_verdicts(page: Page, link: str) -> None:
    page.goto(link)
    wires = {
        f"{' to '.join(map(workload_name, each))}, 80/TCP: {'forwarded' if each in ALLOWED else 'dropped'}"
        for each in REQUESTS
    }
    for wire in wires:
        expect(button(page, wire)).to_be_visible()
    expect(page.locator(".wire")).to_have_count(len(wires))
    expect(button(page, "Focus on shop/db, 2 links to it dropped")).to_contain_text("kB/s")
    scene = page.locator(".scene")
    fitted = str(scene.get_attribute("transform"))
    button(page, "Zoom in").click()
    expect(scene).not_to_have_attribute("transform", fitted)
    button(page, "Fit the map").click()
    expect(scene).to_have_attribute("transform", fitted)
    button(page, "Fold namespace shop").click()
    expect(button(page, "edge/gateway to shop/, 1 of 2: dropped")).to_be_visible()
    button(page, "Unfold namespace shop").click()
    expect(page.locator(".wire")).to_have_count(len(wires))


def test_web_ui_url_contains_filter_but_not_token(page: Page, link: str, tolerated: list[str]) -> None:
    page.goto(link)
    page.get_by_label("Filter").fill("--to-workload shop/db")
    page.get_by_role("button", name="Dropped", exact=True).click()
    assert page.url.endswith("/?filter=--to-workload+shop/db+--verdict+dropped")
    page.reload()
    expect(page.locator(".wire")).to_have_count(2)
    expect(page.locator("tbody tr").first).to_be_visible()
    assert all("shop/db80/TCPdropped" in row for row in page.locator("tbody tr").all_text_contents())
    tolerated.append("400")
    page.get_by_label("Filter").fill("--port http")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("--port: 'http' is not a number")
    page.go_back()
    expect(page.locator(".wire")).to_have_count(2)


def test_web_ui_policy_preview_shows_newly_denied_flows_or_syntax_error(
    page: Page, link: str, tolerated: list[str]
) -> None:
    page.goto(with_query(link, view="what-if"))
    page.get_by_label("Policy").fill(WITHOUT_CART)
    button(page, "Evaluate").click()
    expect(page.get_by_role("table", name="would be denied").locator("tbody tr")).to_contain_text(
        "shop/frontendshop/cart80/TCP"
    )
    tolerated.append("400")
    page.get_by_label("Policy").fill(WITHOUT_CART.replace("egress:", "egres:"))
    button(page, "Evaluate").click()
    expect(page.get_by_role("alert")).to_contain_text(re.compile(r"\d+:\d+: .*egres"))


def test_policy_suggested_by_web_ui_allows_the_dropped_flow(page: Page, link: str, cluster: LocalCluster) -> None:
    page.goto(link)
    expect(page.locator(".wire")).to_have_count(9)
    button(page, SCRAPE).locator("text").click()
    details = page.get_by_role("region", name="Details")
    details.locator("summary", has_text="shop/default-deny").click()
    expect(details.get_by_text("podSelector: {}")).to_be_visible()
    button(page, "Try it").click()
    expect(page.get_by_role("table", name="would be allowed")).to_contain_text("edge/monitoringshop/catalog")
    suggestion = page.get_by_label("Policy").input_value()
    page.go_back()
    expect(button(page, f"{SCRAPE}: dropped")).to_be_visible()
    name = "shop/" + re.findall(r"name: (\S+)", suggestion)[0]
    Policies(cluster).apply(suggestion)
    try:
        expect(button(page, f"{SCRAPE}: forwarded")).to_be_visible()
        expect(details).to_contain_text("Allowed by the current policies")
        mark = page.get_by_title(f"{name} created").last.bounding_box()
        assert mark
        page.mouse.click(mark["x"] - 20, mark["y"] + 16)
        expect(button(page, f"{SCRAPE}: dropped")).to_be_visible()
        expect(details).to_contain_text("Denied by the policies at that time")
        button(page, "Live").click()
        expect(button(page, f"{SCRAPE}: forwarded")).to_be_visible()
    finally:
        Policies(cluster).delete(name)
    expect(button(page, f"{SCRAPE}: dropped")).to_be_visible()
