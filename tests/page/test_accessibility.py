"""Tests the web page's accessibility: axe-core in both themes at three widths, and keyboard use."""

import pytest
from playwright.sync_api import Page, expect

from laboratory.page.browser import with_query
from tests.page.conftest import button, violations
from tests.page.pictures import DROP, SCREENS, THEMES, WITHOUT_CART


@pytest.mark.parametrize(
    ("view", "text"), [("", "Smallest policy"), ("what-if", "still allowed"), ("cluster", "Checks")]
)
def test_no_web_ui_view_has_accessibility_violation_or_horizontal_overflow(
    page: Page, link: str, view: str, text: str
) -> None:
    page.goto(with_query(link, view=view, **DROP))
    if view == "what-if":
        page.get_by_label("Policy").fill(WITHOUT_CART)
        page.keyboard.press("Control+Enter")
    expect(page.get_by_text(text)).to_be_visible()
    for screen, size in SCREENS.items():
        page.set_viewport_size(size)
        for theme in THEMES:
            page.emulate_media(color_scheme=theme)
            assert violations(page) == [], (screen, theme)
        assert page.evaluate("document.documentElement.scrollWidth") <= size["width"]


def test_accessibility_check_detects_violations(page: Page) -> None:
    page.set_content("<button></button><p style='color: #ccc'>pale</p>")
    assert {"button-name", "color-contrast"} <= {each.partition(":")[0] for each in violations(page)}


def test_selected_web_ui_theme_persists_after_reload(page: Page, link: str) -> None:
    page.goto(link)
    expect(page.locator("header")).to_have_css("background-color", "rgb(255, 255, 255)")
    button(page, "light and dark").click()
    page.reload()
    expect(page.locator("header")).to_have_css("background-color", "rgb(20, 25, 37)")


def test_web_ui_flow_filter_and_policy_explanation_work_by_keyboard_alone(page: Page, link: str) -> None:
    page.goto(link)
    keys, details = page.keyboard, page.get_by_role("region", name="Details")
    expect(page.locator(".wire")).to_have_count(9)
    keys.type("/--drops\n")
    expect(page.locator(".wire")).to_have_count(4)
    keys.press("Tab")
    keys.type("fbatch\n", delay=10)
    expect(page.locator(".workload")).to_have_count(2)
    expect(page.locator(".frame")).to_have_count(1)
    for _ in ("end of the focus", "zoom in", "zoom out", "fit", "namespace", "link"):
        keys.press("Tab")
    keys.press("Enter")
    expect(details).to_be_focused()
    expect(details).to_contain_text("Egress of shop/batch")
    keys.press("Escape")
    expect(button(page, "shop/batch to shop/catalog, 80/TCP")).to_be_focused()
    expect(page.locator("tbody tr").nth(1)).to_be_visible()
    assert all("shop/batch" in row for row in page.locator("tbody tr").all_text_contents())
    for key in ("t", "ArrowDown", "Enter"):
        keys.press(key)
    expect(details).to_contain_text("k8s:app=")
    expect(details).to_contain_text("Smallest policy")
    assert violations(page) == []
    keys.press("Escape")
    expect(page.locator("tbody .opener").nth(1)).to_be_focused()
