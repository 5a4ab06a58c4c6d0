"""Uses the pages Locks, Leases, Clients and Growth, and signs out.

Arguments: as for browser.py. The cluster has three members and no users.
"""

import base64
import functools
import re
import urllib.error

from browser import HOME, SCREENSHOTS, URLS, call, go, log_in, main, put
from playwright.sync_api import Locator, Page, Route, expect


@functools.cache
def prepare() -> None:
    """Enables authentication. Only root may use keys outside /app/."""
    call("auth/role/add", name="app")
    key, range_end = (base64.b64encode(text).decode() for text in (b"/app/", b"/app0"))
    call("auth/role/grant", name="app", perm={"permType": "READWRITE", "key": key, "range_end": range_end})
    for name, role in (("root", "root"), ("alice", "app"), ("writer", "app"), ("leaker", "app")):
        call("auth/user/add", name=name, password=f"{name}'s")
        call("auth/user/grant", user=name, role=role)
    call("auth/enable")


@functools.cache
def token_of(name: str) -> str:
    prepare()
    return call("auth/authenticate", name=name, password=f"{name}'s")["token"]


def grant(user: str, url: str = URLS[1], **request: int) -> int:
    return int(call("lease/grant", token=token_of(user), url=url, TTL=600, **request)["ID"])


def contend(name: str, user: str, value: str = "", url: str = URLS[1]) -> str:
    """Joins the queue of a lock, and returns the key."""
    lease = grant(user, url)
    put(f"{name}/{lease:x}", value, lease=str(lease), token=token_of(user))
    return f"{name}/{lease:x}"


def exists(key: str) -> bool:
    return "kvs" in call("kv/range", key=key, token=token_of("root"))


def accepts(url: str, token: str) -> bool:
    # A write makes the member catch up.
    put("/app/ping", "", url=url, token=token_of("alice"))
    try:
        call("maintenance/status", url=url, token=token)
    except urllib.error.HTTPError as error:
        assert error.code == 401, error
        return False
    return True


def sign_in(page: Page, user: str, address: str = "") -> None:
    prepare()
    page.goto(HOME + address)
    page.reload()
    log_in(page, user)


def lock_row(page: Page, name: str) -> Locator:
    return page.get_by_role("row").filter(has=page.get_by_role("cell", name=name, exact=True))


def browser_token(page: Page) -> str:
    return page.evaluate("JSON.parse(sessionStorage.login).token")


def picture(page: Page, name: str) -> None:
    page.screenshot(path=f"{SCREENSHOTS}/{name}.png")


def test_release_deletes_only_the_key_that_it_names(page: Page) -> None:
    put("/jobs/config", "important data", token=token_of("root"))
    contend("/jobs", "root")
    nested_key = contend("/db/users", "root")
    outer_key = contend("/db", "root")
    sign_in(page, "root", "#/locks")
    for name, blocking_key in (("/jobs", "/jobs/config"), ("/db", nested_key)):
        expect(lock_row(page, name)).to_contain_text(f"Nobody. Blocked by {blocking_key}")
        expect(lock_row(page, name).get_by_role("button")).to_have_count(0)
    lock_row(page, "/db/users").get_by_role("button", name="Release").click()
    expect(page.get_by_role("dialog")).to_contain_text(nested_key)
    picture(page, "release")
    page.get_by_role("dialog").get_by_role("button", name="Release").click()
    expect(lock_row(page, "/db").get_by_role("button", name="Release")).to_be_visible()
    assert (exists("/jobs/config"), exists(outer_key), exists(nested_key)) == (True, True, False)


def test_release_spares_a_new_holder(page: Page) -> None:
    old_key, new_key = contend("/turns", "root"), contend("/turns", "root")
    sign_in(page, "root", "#/locks")
    lock_row(page, "/turns").get_by_role("button", name="Release").click()
    call("kv/deleterange", key=old_key, token=token_of("root"))
    page.get_by_role("dialog").get_by_role("button", name="Release").click()
    expect(page.get_by_text("the holder has changed")).to_be_visible()
    assert exists(new_key)


def test_one_request_shows_the_holder_and_the_queue_in_order(page: Page) -> None:
    for user, url in zip(("alice", "root", "writer"), URLS, strict=True):
        contend("/app/leader", user, f"pod of {user}", url)
    paths = set()
    page.on("request", lambda request: paths.add(request.url.split("/ui/")[-1]))
    sign_in(page, "root", "#/locks")
    row = lock_row(page, "/app/leader")
    expect(row.get_by_role("cell").nth(1)).to_contain_text(re.compile(r"alice at 127.0.0.1:\d+\s*pod of alice"))
    expect(row.get_by_role("listitem")).to_have_text([re.compile("^root at 127"), re.compile("^writer at 127")])
    assert not any(path.startswith("v3/lease/") for path in paths), paths
    picture(page, "locks")


def test_a_user_with_one_prefix_sees_its_locks_and_leases(page: Page) -> None:
    secret_key = contend("/secret", "root")
    own_key = contend("/app/mine", "alice")
    sign_in(page, "alice")
    go(page, "Locks")
    expect(lock_row(page, "/app/mine")).to_contain_text("alice at 127.0.0.1")
    expect(page.get_by_role("main")).not_to_contain_text("/secret")
    picture(page, "locks-of-alice")
    go(page, "Leases")
    expect(page.get_by_role("row", name=own_key)).to_contain_text("alice at 127.0.0.1")
    expect(page.get_by_role("main")).not_to_contain_text("/secret")
    picture(page, "leases-of-alice")
    page.goto(HOME + "#/leases/" + secret_key.split("/")[-1])
    expect(page.locator(".failure")).to_contain_text("permission denied")
    page.goto(HOME + "#/leases/" + own_key.split("/")[-1])
    page.get_by_role("button", name="Revoke").click()
    page.get_by_role("dialog").get_by_role("button", name="Revoke").click()
    expect(page.get_by_text("This lease has expired or was revoked.")).to_be_visible()


def test_a_lease_shows_all_keys_and_revoke_names_them(page: Page) -> None:
    lease = grant("alice", ID=0xABC)
    keys = [f"/app/leased/{number}" for number in range(8)]
    for key in keys:
        put(key, "", lease=lease, token=token_of("alice"))
    sign_in(page, "root", f"#/leases/{lease:016x}")
    expect(page.get_by_role("table", name="Attached keys").get_by_role("link")).to_have_text(keys)
    expect(page.locator(".facts")).to_contain_text("alice at 127.0.0.1")
    picture(page, "lease")
    page.get_by_role("button", name="Revoke").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("listitem")).to_have_text(keys)
    put("/app/late", "", lease=lease, token=token_of("alice"))
    dialog.get_by_role("button", name="Revoke").click()
    expect(dialog.get_by_role("listitem")).to_have_text(["/app/late", *keys])
    picture(page, "revoke")
    assert exists("/app/late")
    dialog.get_by_role("button", name="Revoke").click()
    expect(page.get_by_text("This lease has expired or was revoked.")).to_be_visible()
    assert not exists("/app/late")
    page.goto(HOME + "#/leases/0")
    expect(page.get_by_role("heading", name="Invalid lease ID")).to_be_visible()


def test_clients_are_ranked_although_they_reconnect_for_each_request(page: Page) -> None:
    sign_in(page, "root")
    for number in range(12):
        grant("leaker", URLS[number % 3])
    for number in range(60):
        put("/app/busy", "", url=URLS[number % 3], token=token_of("writer"))
    go(page, "Clients")
    first_row = page.get_by_role("table", name="Clients").get_by_role("row").nth(1)
    expect(first_row).to_contain_text("writer")
    expect(page.locator(".facts")).to_contain_text(re.compile(r"Most leases\s*leaker at 127.0.0.1 \(12 leases"))
    picture(page, "clients")
    page.get_by_role("button", name="By leases").click()
    expect(first_row).to_contain_text("leaker")


def test_a_write_rate_covers_the_time_until_now(page: Page) -> None:
    put("/idle/key", "", token=token_of("root"))
    sign_in(page, "root")
    while int(call("inspect/writes", token=token_of("root"))["period_ms"]) < 2000:
        page.wait_for_timeout(100)
    page.goto(HOME + "#/growth//idle/")
    cell = page.get_by_role("row", name="/idle/key").get_by_role("cell").last
    expect(cell).to_have_text(re.compile(r"^(< )?0\.\d+$"))
    picture(page, "growth")


def duplicate(page: Page) -> Page:
    """A tab that a page opens gets a copy of its session storage, like a duplicated one."""
    with page.context.expect_page() as opened:
        page.evaluate("void open(location.href)")
    tab = opened.value
    expect(tab.get_by_role("button", name="Sign out")).to_be_visible()
    return tab


def test_sign_out_ends_the_login_in_all_tabs_and_on_all_members(page: Page) -> None:
    sign_in(page, "root")
    open_copy, absent_copy = duplicate(page), duplicate(page)
    absent_copy.goto(URLS[0] + "/version")
    other_login, other_user = page.context.new_page(), page.context.new_page()
    sign_in(other_login, "root")
    sign_in(other_user, "alice")
    tokens = [browser_token(page), browser_token(other_login)]
    assert all(accepts(url, token) for url in URLS for token in tokens)
    page.get_by_role("button", name="Sign out").click()
    for tab in (page, other_login):
        expect(tab.get_by_role("status")).to_contain_text("ended on all members")
    picture(page, "signed-out")
    absent_copy.goto(HOME)
    for tab in (open_copy, absent_copy):
        expect(tab.get_by_role("status")).to_contain_text("signed out in another tab")
        assert tab.evaluate("sessionStorage.length") == 0
    assert not any(accepts(url, token) for url in URLS for token in tokens)
    assert accepts(URLS[0], browser_token(other_user))
    log_in(page, "root")
    page.reload()
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()


def test_sign_out_says_when_the_login_has_not_ended(page: Page) -> None:
    """The tests of the server check when it gives these responses."""
    responses = {
        "stays valid until 2030-06-": {"outcome": "SIGNED_TOKEN", "expires_at": "1907755200000"},
        "not been used for 5 minutes.*upgrade finish": {"outcome": "NEEDS_UPGRADE", "idle_timeout_s": "300"},
        "no quorum has confirmed": {"outcome": "UNCONFIRMED", "idle_timeout_s": "300"},
        "may stay valid until it expires": None,
    }
    for text, response in responses.items():
        sign_in(page, "root")
        page.route("**/inspect/logout", lambda route, _, response=response: respond(response, route))
        page.get_by_role("button", name="Sign out").click()
        expect(page.get_by_role("status")).to_contain_text(re.compile(text))
        assert page.evaluate("sessionStorage.length") == 0
        picture(page, response["outcome"].lower() if response else "offline")


def respond(response: dict[str, str] | None, route: Route) -> None:
    if response:
        route.fulfill(json=response)
    else:
        route.abort()


if __name__ == "__main__":
    main(globals())
