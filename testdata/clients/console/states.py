"""Takes every page through the states in which it must not mislead.

Arguments: as for browser.py. The cluster has three members and no users, and only the last console is read-only.
"""

import base64
import contextlib
import os
import re
import signal
from collections.abc import Iterator

import browser
from browser import HOME, PIDS, REBOOT_LOCK, SCREENSHOTS, URLS, call, log_in, put
from playwright.sync_api import Locator, Page, expect

NO_QUORUM = re.compile("has no (leader|quorum)")
CHANGING_BUTTONS = re.compile("^(Add|Close|Delete|Disable|Edit|Enable|Grant|Import|New|Release|Revoke|Save|Set|Undo)")


def prepare() -> None:
    """Gives each page something to show. alice may use only /app/."""
    for name in ("root", "alice"):
        call("auth/role/add", name=name)
        call("auth/user/add", name=name, password=f"{name}'s")
        call("auth/user/grant", user=name, role=name)
    key, range_end = (base64.b64encode(text).decode() for text in (b"/app/", b"/app0"))
    call("auth/role/grant", name="alice", perm={"permType": "READWRITE", "key": key, "range_end": range_end})
    put("/app/config", "port: 80")
    put("/private/plan", "a secret")
    lease = call("lease/grant", TTL="3600")["ID"]
    put(f"/private/lock/{int(lease):x}", "", lease=lease)
    put(REBOOT_LOCK, '{"semaphore":1,"max":2,"holders":["m7"]}')
    call("auth/enable")


def root_token() -> str:
    return call("auth/authenticate", name="root", password="root's")["token"]


def end_logins(name: str) -> None:
    call("auth/user/changepw", token=root_token(), name=name, password=f"{name}'s")


@contextlib.contextmanager
def hanging(urls: list[str]) -> Iterator[None]:
    for url in urls:
        os.kill(PIDS[url], signal.SIGSTOP)
    try:
        yield
    finally:
        for url in urls:
            os.kill(PIDS[url], signal.SIGCONT)


def addresses(page: Page) -> list[str]:
    """All pages that the navigation offers to root, and those of a member and of a key."""
    log_in(page, "root")
    links = page.get_by_role("navigation", name="Pages").get_by_role("link")
    expect(links.filter(has_text="Reboot lock")).to_be_visible()
    member = page.get_by_role("table", name="Members").get_by_role("link").first
    return [link.get_attribute("href") or "" for link in [*links.all(), member]] + ["#/keys//app/config"]


@contextlib.contextmanager
def every_page(page: Page, user: str, home: str = HOME) -> Iterator[list[Page]]:
    """Opens each page in a browser of its own, so that they share no connections."""
    assert page.context.browser
    tabs = []
    errors: list[str] = []
    for address in addresses(page):
        tab = page.context.browser.new_page(viewport=page.viewport_size)
        tab.on("pageerror", lambda error: errors.append(str(error)))
        tab.goto(home + address)
        log_in(tab, user)
        expect(summary(tab)).to_contain_text("leader:")
        # A screenshot waits for the fonts, which a member that hangs does not send.
        tab.evaluate("Promise.all([...document.fonts].map((font) => font.load())).then(() => null)")
        tabs.append(tab)
    yield tabs
    for tab in tabs:
        tab.close()
    assert not errors, errors


def summary(page: Page) -> Locator:
    return page.locator(".state small")


def banner(page: Page) -> Locator:
    return page.locator(".lost[role=alert]")


def picture(tab: Page, state: str) -> None:
    name = re.sub(r"\W+", "-", tab.url.split("#")[1]).strip("-") or "overview"
    tab.screenshot(path=f"{SCREENSHOTS}/{state}-{name}.png")


def expect_no_health(tab: Page) -> None:
    expect(summary(tab)).not_to_contain_text("leader:")
    expect(tab.locator(".verdict.good")).to_have_count(0)
    expect(tab.locator(".role.leader")).to_have_count(0)


def expect_recovery(tabs: list[Page]) -> None:
    for tab in tabs:
        expect(summary(tab)).to_contain_text("3 of 3 up, leader:")
        expect(banner(tab)).to_have_count(0)
        expect(tab.locator(".failure")).to_have_count(0)


def test_every_page_without_a_quorum(page: Page) -> None:
    with every_page(page, "root") as tabs:
        with hanging(URLS[1:]):
            for tab in tabs:
                expect(banner(tab)).to_contain_text(NO_QUORUM)
                expect_no_health(tab)
                picture(tab, "no-quorum")
                tab.reload()
            for tab in tabs:
                expect(banner(tab)).to_contain_text(NO_QUORUM)
                # Unknown is not empty, unless `.missing` names the members that are left out.
                claims = tab.locator("main:not(:has(.missing)) .empty", has_text=re.compile("^No "))
                expect(claims).to_have_count(0)
                picture(tab, "no-quorum-reloaded")
        expect_recovery(tabs)


def test_every_page_while_its_member_hangs(page: Page) -> None:
    with every_page(page, "root") as tabs:
        with hanging(URLS[:1]):
            for tab in tabs:
                expect(banner(tab)).to_contain_text("is not responding. Showing data as of")
                expect_no_health(tab)
                picture(tab, "hung")
        expect_recovery(tabs)


def test_every_page_after_its_login_has_lapsed(page: Page) -> None:
    with every_page(page, "root") as tabs:
        end_logins("root")
        for tab in tabs:
            expect(tab.get_by_role("dialog", name="Session expired")).to_be_visible()
            expect(banner(tab)).to_contain_text("Showing data as of")
            expect_no_health(tab)
            picture(tab, "lapsed")
            tab.get_by_label("Password", exact=True).fill("root's")
            tab.get_by_role("button", name="Sign in").click()
        expect_recovery(tabs)


def test_every_page_for_a_user_with_one_prefix(page: Page) -> None:
    with every_page(page, "alice") as tabs:
        for tab in tabs:
            offered = tab.get_by_role("navigation", name="Pages").get_by_role("link")
            expect(offered.filter(has_text="Changes")).to_be_visible()
            address = "#" + tab.url.split("#")[1]
            if address in ("#/events", "#/clients", "#/users", "#/reboot"):
                expect(tab.locator(".failure").first).to_contain_text("permission denied")
            elif address in ("#/", "#/backup"):
                expect(tab.get_by_role("main")).to_contain_text("with the root role")
            expect(tab.get_by_role("main")).not_to_contain_text("/private")
            expect(tab.locator(".verdict.good")).to_have_count(0)
            expect(banner(tab)).to_have_count(0)
            picture(tab, "one-prefix")
        with hanging(URLS[1:]):
            for tab in tabs:
                expect(banner(tab)).to_contain_text(NO_QUORUM)
                expect_no_health(tab)
            expect(tabs[0].get_by_role("heading", name="No quorum")).to_be_visible()
            picture(tabs[0], "one-prefix-no-quorum")
        expect(summary(tabs[0])).to_contain_text("leader:")


def test_every_page_of_a_read_only_console(page: Page) -> None:
    with every_page(page, "root", URLS[2] + "/ui/") as tabs:
        expect_recovery(tabs)
        for tab in tabs:
            expect(tab.get_by_role("banner")).to_contain_text("Read-only.")
            expect(tab.get_by_role("main").get_by_role("button", name=CHANGING_BUTTONS)).to_have_count(0)
            picture(tab, "read-only")


def test_a_new_browser_signs_in_and_reads_the_diagnosis_without_a_quorum(page: Page) -> None:
    with hanging(URLS[1:]):
        page.reload()
        form = page.locator(".diagnosis-login")
        form.get_by_label("Username").fill("root")
        form.get_by_label("Password").fill("wrong")
        form.get_by_role("button", name="Sign in").click()
        expect(form.get_by_role("alert")).to_contain_text("Check the username and password")
        page.screenshot(path=f"{SCREENSHOTS}/sign-in-without-quorum.png")
        log_in(page, "root")
        problems = page.get_by_role("list", name="Needs attention")
        expect(problems).to_contain_text("reaches 1 of 3 voters")
        assert "root's" not in page.evaluate("JSON.stringify([sessionStorage, localStorage])")
        page.get_by_role("table", name="Members").get_by_role("row", name="unreachable").first.get_by_role("link").click()
        expect(page.get_by_role("main")).to_contain_text("This voter is not responding.")
    # The password becomes a token by itself.
    browser.go(page, "Users")
    expect(page.get_by_role("main")).to_contain_text("alice")
    page.reload()
    expect(page.get_by_role("main")).to_contain_text("alice")


def test_root_signs_in_again_after_losing_its_token_and_the_quorum(page: Page) -> None:
    log_in(page, "root")
    expect(page.get_by_role("heading", name="All 3 members are up")).to_be_visible()
    end_logins("root")
    expect(page.get_by_role("dialog", name="Session expired")).to_be_visible()
    with hanging(URLS[1:]):
        page.get_by_label("Password").fill("root's")
        page.get_by_role("button", name="Sign in").click()
        expect(page.get_by_role("heading", name="No leader")).to_be_visible()
    expect(page.get_by_role("heading", name="All 3 members are up")).to_be_visible()


def test_advice_shows_commands_as_code(page: Page) -> None:
    log_in(page, "root")
    call("maintenance/alarm", token=root_token(), action="ACTIVATE", alarm="NOSPACE")
    problems = page.get_by_role("list", name="Needs attention")
    expect(problems.locator("code").first).to_contain_text("quoratectl")
    expect(problems).not_to_contain_text("`")
    call("maintenance/alarm", token=root_token(), action="DEACTIVATE", alarm="NOSPACE")


def test_the_form_goes_away_once_authentication_is_disabled(page: Page) -> None:
    log_in(page, "root")
    call("auth/disable", token=root_token())
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", name="All 3 members are up")).to_be_visible()
    expect(page.get_by_role("button", name="Sign out")).to_have_count(0)


if __name__ == "__main__":
    prepare()
    browser.main(globals())
