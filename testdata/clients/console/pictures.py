"""Brings the console into the states that the docs' pictures show, and takes the pictures.

With UPDATE=1, they replace those in docs/guide. The arguments are those of browser.py, for three
members without keys.
"""

import base64
import json
import os
from pathlib import Path

from playwright.sync_api import expect

from browser import HOME, PAGES, SCREENSHOTS, URLS, call, change_rows, main, put

IS_UPDATE = os.environ.get("UPDATE") == "1"
GUIDE = Path(__file__).parents[3] / "docs/guide"
WIDTH = 1200
SCALE = 1.5
# A member takes a sample every 5 seconds. The published plots are full.
SAMPLES = 60 if IS_UPDATE else 2
# The revision of the deletion in README.md.
README_REVISION = 32


def take_picture(page, name, height):
    links = page.get_by_role("navigation", name="Pages").get_by_role("link")
    expect(links).to_have_text([title for title in PAGES if title != "Reboot lock"])
    expect(page.locator(".failure")).to_have_count(0)
    page.set_viewport_size({"width": WIDTH, "height": height})
    page.mouse.move(0, 0)
    page.evaluate("document.activeElement.blur(), document.fonts.ready")
    clip = {"x": 0, "y": 0, "width": WIDTH, "height": height, "scale": SCALE}
    options = {"format": "webp", "quality": 85, "clip": clip}
    picture = page.context.new_cdp_session(page).send("Page.captureScreenshot", options)
    path = (GUIDE if IS_UPDATE else Path(SCREENSHOTS)) / f"console-{name}.webp"
    path.write_bytes(base64.b64decode(picture["data"]))


def test_the_undo_of_the_readme(page):
    put("/app/database", "postgres://db1/shop")
    revision = int(put("/app/replicas", "3")["header"]["revision"])
    for number in range(revision + 1, README_REVISION):
        put("/jobs/completed", str(number))
    call("kv/deleterange", key="/app/", range_end="/app0")
    page.goto(HOME + "#/changes/?prefix=/app/")
    change_rows(page).get_by_role("button", name=f"Undo revision {README_REVISION}").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("This will restore 2 keys.")
    expect(dialog.locator(".added")).to_have_text(["+postgres://db1/shop", "+3"])
    take_picture(page, "undo", 660)


def test_the_history_of_a_key(page):
    settings = {"host": "db1.internal", "port": 5432, "pool": 10, "timeout": "5s", "tls": False}
    for change in ({}, {"pool": 20}, {"tls": True}, {"host": "db2.internal", "timeout": "2s"}):
        settings.update(change)
        put("/config/shop/database", json.dumps(settings))
    for key in ("shop/cache", "shop/features", "billing/database", "search/database"):
        put(f"/config/{key}", "{}")
    page.goto(HOME + "#/keys//config/shop/database?history")
    expect(page.locator(".versions span")).to_have_text(["host, timeout", "tls", "pool", "created"])
    expect(page.locator(".added")).to_contain_text(["db2.internal", "2s"])
    expect(page.get_by_role("treeitem", selected=True)).to_have_text("database")
    take_picture(page, "history", 600)


def test_the_overview_of_a_healthy_cluster(page):
    def sample_count():
        members = call("inspect/activity", samples=SAMPLES)["members"]
        return min(len(member.get("samples", [])) for member in members)

    while sample_count() < SAMPLES:
        for reads, url in enumerate(URLS, 1):
            put("/jobs/heartbeat", url, url=url)
            for _ in range(reads):
                call("kv/range", key="/config/shop/database", url=url)
        page.wait_for_timeout(100)
    page.reload()
    expect(page.get_by_role("heading", name="All 3 members are up")).to_be_visible()
    expect(page.get_by_text("up to date")).to_have_count(3)
    expect(page.get_by_role("figure").first.locator("path")).to_have_count(3)
    take_picture(page, "overview", 810)


if __name__ == "__main__":
    main(globals())
