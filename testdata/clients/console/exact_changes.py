"""Checks that an edit changes only what it names, and that diffs and searches hide nothing.

The arguments are those of browser.py, for three members with v2. The first test enables
authentication, and the others sign in as root.
"""

import base64
import functools
import itertools
import json
import re
import urllib.request

from browser import HOME, REBOOT_LOCK, SCREENSHOTS, URLS, agree, call, go, log_in, main, open_key
from editing import button, encode, search
from playwright.sync_api import expect


@functools.cache
def root_token():
    return call("auth/authenticate", name="root", password="root's")["token"]


def root_call(path, **request):
    return call(path, token=root_token(), **request)


def put(key, value, **request):
    root_call("kv/put", key=key, value=value, **request)


def row(key):
    return root_call("kv/range", key=key).get("kvs", [None])[0]


def grant():
    return root_call("lease/grant", TTL=600)["ID"]


def leases():
    return {lease["ID"] for lease in root_call("lease/leases").get("leases", [])}


def permissions(role):
    return root_call("auth/role/get", role=role).get("perm", [])


def v2(key, form=None):
    """Writes a key if there is a form, and otherwise reads it."""
    headers = {"Authorization": "Basic " + base64.b64encode(b"root:root's").decode()}
    method = "PUT" if form else "GET"
    request = urllib.request.Request(f"{URLS[0]}/v2/keys{key}", form and form.encode(), headers, method=method)
    return json.load(urllib.request.urlopen(request))["node"]


def visit(page, address):
    page.goto(f"{HOME}#/{address}")
    log_in(page, "root")


def edit(page, key, value):
    visit(page, f"keys/{key}")
    button(page, "Edit").click()
    page.get_by_label("Value").fill(value)


def save(page, label="Save"):
    button(page, label).click()
    expect(button(page, "Edit")).to_be_visible()


def restore_oldest(page, key):
    visit(page, f"keys/{key}?history")
    page.get_by_role("list", name="Versions").get_by_role("button").last.click()
    button(page, "Restore this version").click()


def screenshot(page, name):
    page.screenshot(path=f"{SCREENSHOTS}/{name}.png")


def test_the_first_setup_needs_no_role_to_be_created(page):
    go(page, "Users")
    expect(page.get_by_text("first add a user named root")).to_be_visible()
    expect(button(page, "Enable authentication")).to_be_disabled()
    button(page, "Add user").click()
    page.get_by_label("Name").fill("root")
    page.get_by_label("Password").fill("root's")
    agree(page, "Add user")
    expect(page.get_by_text("first grant the root role")).to_be_visible()
    button(page, "Grant role").click()
    agree(page, "Grant role")
    button(page, "Enable authentication").click()
    button(page.get_by_role("dialog"), "Enable").click()
    log_in(page, "root")
    expect(page.get_by_text("Authentication is enabled.")).to_be_visible()


def test_the_page_says_why_root_cannot_be_deleted(page):
    root_call("auth/role/add", name="root")
    visit(page, "users")
    expect(page.get_by_text("the root user and the root role can't be deleted")).to_be_visible()
    for table in ("Users", "Roles"):
        expect(button(page.get_by_role("table", name=table), "Delete")).to_be_disabled()
    expect(button(page, "Remove role root")).to_have_count(0)


def test_an_untouched_form_grants_nothing(page):
    root_call("auth/role/add", name="app")
    root_call("auth/user/add", name="alice", password="alice's")
    visit(page, "users")
    dialog = page.get_by_role("dialog")
    for action in ("Grant role", "Add permission"):
        button(page, action).last.click()
        button(dialog, action).click()
        expect(dialog.locator("input:invalid, select:invalid")).to_have_count(1)
        agree(page, "Cancel")
    assert permissions("app") == []
    assert "roles" not in root_call("auth/user/get", name="alice")
    button(page, "Add permission").click()
    dialog.get_by_label("Scope").select_option("all keys")
    expect(dialog.get_by_role("status")).to_contain_text("Grants read: all keys")
    agree(page, "Add permission")
    assert permissions("app") == [{"key": "AA==", "range_end": "AA=="}]


def test_replacing_and_removing_a_permission_name_it(page):
    root_call("auth/user/grant", user="alice", role="app")
    root_call("auth/role/grant", name="app", perm={"permType": "READWRITE", "key": encode("/app/mine")})
    visit(page, "users")
    dialog = page.get_by_role("dialog")
    button(page, "Add permission").click()
    dialog.get_by_label("Scope").select_option("single key")
    dialog.get_by_label("Prefix or key").fill("/app/mine")
    expect(dialog).to_contain_text("This replaces the role's read and write access")
    screenshot(page, "permission")
    agree(page, "Cancel")
    remove = button(page.get_by_role("listitem").filter(has_text="all keys"), "Remove permission")
    remove.click()
    expect(dialog).to_contain_text(re.compile("read: all keys.*1 user: alice"))
    agree(page, "Cancel")
    assert len(permissions("app")) == 2
    remove.click()
    agree(page, "Remove")
    expect(remove).to_have_count(0)
    screenshot(page, "users")


def test_an_edit_keeps_a_v2_ttl(page):
    expiration = v2("/e/ttl", "value=old&ttl=600")["expiration"]
    edit(page, "/e/ttl", "new")
    expect(page.locator(".facts")).to_contain_text("with its v2 TTL")
    expect(page.locator("option:checked").filter(has_text="v2 TTL")).to_have_count(1)
    save(page)
    assert (v2("/e/ttl")["value"], v2("/e/ttl")["expiration"]) == ("new", expiration)
    button(page, "Edit").click()
    page.get_by_label("Expires").select_option("never")
    save(page)
    assert "ttl" not in v2("/e/ttl")


def test_a_user_with_one_key_keeps_its_lease(page):
    lease = grant()
    put("/app/mine", "old", lease=lease)
    page.goto(HOME + "#/keys//app/mine")
    log_in(page, "alice")
    button(page, "Edit").click()
    page.get_by_label("Value").fill("new")
    save(page)
    assert (row("/app/mine")["value"], row("/app/mine")["lease"]) == (encode("new"), lease)


def test_a_restore_keeps_a_v2_ttl(page):
    v2("/e/restored", "value=old")
    expiration = v2("/e/restored", "value=new&ttl=600")["expiration"]
    restore_oldest(page, "/e/restored")
    expect(page.get_by_role("dialog")).to_contain_text("still expires with its v2 TTL")
    agree(page, "Restore value")
    expect(page.get_by_text("Restored the value")).to_be_visible()
    assert (v2("/e/restored")["value"], v2("/e/restored")["expiration"]) == ("old", expiration)


def test_a_restore_keeps_a_lease(page):
    lease = grant()
    for value in ("old", "new"):
        put("/e/leased", value, lease=lease)
    restore_oldest(page, "/e/leased")
    agree(page, "Restore value")
    expect(page.get_by_text("Restored the value")).to_be_visible()
    assert (row("/e/leased")["value"], row("/e/leased")["lease"]) == (encode("old"), lease)


def test_a_conflict_shows_a_new_lease_and_overwrite_keeps_it(page):
    put("/e/conflict", "old")
    edit(page, "/e/conflict", "mine")
    lease = grant()
    put("/e/conflict", "old", lease=lease)
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text(f"Expires: never → with lease {int(lease):x}.")
    screenshot(page, "conflict")
    save(page, "Overwrite")
    assert (row("/e/conflict")["value"], row("/e/conflict")["lease"]) == (encode("mine"), lease)
    page.get_by_role("link", name="History").click()
    expect(page.locator(".versions span")).to_have_text(["+1 B", "lease changed", "created"])


def test_a_conflict_shows_a_recreated_key_and_leaks_no_lease(page):
    put("/e/again", "old")
    edit(page, "/e/again", "mine")
    root_call("kv/deleterange", key="/e/again")
    v2("/e/again", "value=theirs&ttl=600")
    before = leases()
    page.get_by_label("Expires").select_option("after a TTL")
    button(page, "Save").click()
    differences = page.get_by_role("alert").get_by_role("listitem")
    expect(differences).to_contain_text(["created again", "never → with its v2 TTL", "The value was changed"])
    expect(page.locator(".added")).to_have_text("+theirs")
    assert leases() == before


def test_a_key_whose_lease_has_ended_is_recreated_only_with_a_chosen_expiry(page):
    lease = grant()
    put("/e/ended", "old", lease=lease)
    edit(page, "/e/ended", "mine")
    root_call("lease/revoke", ID=lease)
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("deleted while you were editing it")
    button(page, "Recreate key").click()
    expect(page.locator("select:invalid")).to_have_count(1)
    page.get_by_label("Expires").select_option("with an existing lease")
    page.get_by_label("Lease ID").fill(f"{int(lease):016x}")
    button(page, "Recreate key").click()
    expect(page.locator("form .failure")).to_contain_text("has expired, was revoked, or never existed")
    assert row("/e/ended") is None
    page.get_by_label("Expires").select_option("after a TTL")
    save(page, "Recreate key")
    assert "lease" in row("/e/ended")


def test_a_discarded_edit_closes_the_editor(page):
    visit(page, "keys//e/conflict?history")
    page.get_by_role("link", name="Value").click()
    button(page, "Edit").click()
    page.get_by_label("Value").fill("discarded")
    page.go_back()
    agree(page, "Discard")
    expect(page.get_by_role("list", name="Versions")).to_be_visible()


def test_a_diff_of_large_json_shows_the_changed_numbers(page):
    items = [{"id": number, "size": 1} for number in range(30_000)]
    put("/diff/json", json.dumps(items, separators=(",", ":")))
    items[3]["size"] = items[29_000]["size"] = 42
    put("/diff/json", json.dumps(items, separators=(",", ":")))
    visit(page, "keys//diff/json?history")
    expect(page.locator(".added")).to_have_text([re.compile('"size": 42')] * 2)
    expect(page.locator(".diff")).to_contain_text('"id": 29000')
    screenshot(page, "json")


def test_a_diff_of_a_long_line_shows_the_changed_parts(page):
    text = " ".join(f"word{number}" for number in range(20_000))
    put("/diff/line", text)
    put("/diff/line", text.replace("word7 ", "word7😀 ").replace("word19000", "word19XYZ"))
    visit(page, "keys//diff/line?history")
    expect(page.locator(".added mark")).to_have_text(["😀", "XYZ"])
    assert len(page.locator(".diff").text_content()) < 1_000
    screenshot(page, "line")


def test_a_diff_of_bytes_shows_every_change(page):
    value = bytearray(40_000)
    put("/diff/bytes", bytes(value))
    value[5], value[30_000] = 0xFE, 0xFF
    put("/diff/bytes", bytes(value))
    visit(page, "keys//diff/bytes?history")
    expect(page.locator(".added mark")).to_have_text(["fe", "ff"])
    expect(page.locator(".added")).to_contain_text(["000000", f"{30_000:06x}"])
    screenshot(page, "bytes")


def test_the_edits_of_all_short_texts_give_the_new_text(page):
    texts = ["".join(letters) for length in range(6) for letters in itertools.product("ab", repeat=length)]
    wrong = page.evaluate("""async (texts) => {
        const { findEdits } = await import("./edits.js");
        const apply = (older, newer, steps) => findEdits(older, newer, { steps }).reduceRight((text, edit) =>
            text.slice(0, edit.oldStart) + newer.slice(edit.newStart, edit.newEnd) + text.slice(edit.oldEnd), older);
        const cases = texts.flatMap((older) => texts.flatMap((newer) => [0, 5, 1000].map((steps) => [older, newer, steps])));
        return cases.filter(([older, newer, steps]) => apply(older, newer, steps) !== newer);
    }""", texts)
    assert wrong == []


def test_a_long_diff_continues_to_its_end(page):
    for word in ("old", "new"):
        put("/diff/long", "\n".join(f"{word} {number}" for number in range(1_500)))
    visit(page, "keys//diff/long?history")
    expect(page.locator(".added").first).to_have_text("+new 0")
    button(page, "Show more").click()
    expect(page.locator(".added").last).to_have_text("+new 1499")
    expect(button(page, "Show more")).to_have_count(0)


def test_search_finds_pasted_text_and_enter_opens_only_what_exists(page):
    put("/found", '{"id":57342,"path":"/var/lib/d57342/"}')
    visit(page, "keys/")
    for text, match in (('"id": 57342', '"id":57342'), ("d57342 ", "d57342"), ("id: 57342", 'id":57342')):
        expect(search(page, text).locator("mark")).to_have_text([match])
    for text, path in (("/var/lib/d57342", "revisions"), ("/var/lib/d57342/", "names")):
        expect(search(page, text).locator("mark")).to_have_text([text])
        with page.expect_response(f"**/inspect/{path}"):
            page.get_by_role("searchbox").press("Enter")
    screenshot(page, "search")
    open_key(page, "/found ")
    expect(page.locator("h2.key")).to_have_text("/found")
    page.go_back()
    expect(page).to_have_url(HOME + "#/keys/")


def test_a_double_click_on_next_skips_no_page_number(page):
    for first in range(0, 300, 100):
        puts = [{"request_put": {"key": encode(f"/list/{number:03}")}} for number in range(first, first + 100)]
        root_call("kv/txn", success=puts)
    visit(page, "keys//list/")
    links = page.get_by_role("table", name="Folder contents").get_by_role("link")
    expect(links.first).to_have_text("000")
    button(page, "Next").evaluate("async (next) => { next.click(); await new Promise(queueMicrotask); next.click(); }")
    expect(links.first).to_have_text("100")
    expect(page.get_by_role("navigation", name="Pages of this folder")).to_contain_text("Page 2")


def test_a_revision_and_its_age_are_apart_on_a_phone(page):
    for value in range(4):
        put("/e/phone", str(value))
    page.set_viewport_size({"width": 360, "height": 740})
    visit(page, "keys//e/phone?history")
    version = page.get_by_role("list", name="Versions").get_by_role("button").first
    revision, age = (version.locator(tag).bounding_box() for tag in ("b", "time"))
    assert age["x"] - revision["x"] - revision["width"] >= 8
    screenshot(page, "phone")


def test_the_reboot_lock_follows_the_stored_maximum_and_keeps_the_rest(page):
    lease = grant()
    put(REBOOT_LOCK, '{"semaphore":1,"max":1}')
    visit(page, "reboot")
    field = page.get_by_label("Max concurrent reboots")
    field.fill("2")
    button(page, "Save").click()
    expect(page.get_by_role("listitem")).to_have_count(2)
    put(REBOOT_LOCK, '{"semaphore":5,"max":5,"note":"kept"}', lease=lease)
    expect(field).to_have_value("5")
    field.fill("3")
    screenshot(page, "reboot")
    button(page, "Save").click()
    expect(page.get_by_role("listitem")).to_have_count(3)
    assert json.loads(base64.b64decode(row(REBOOT_LOCK)["value"]))["note"] == "kept"
    assert row(REBOOT_LOCK)["lease"] == lease


if __name__ == "__main__":
    main(globals())
