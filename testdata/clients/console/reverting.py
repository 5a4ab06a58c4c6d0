"""Finds changes and reverts them, with a login. The arguments are those of browser.py, for three members."""

import json

from browser import HOME, SCREENSHOTS, agree, call, change_rows, go, log_in, main
from editing import button, choose_file, encode, folder, search
from playwright.sync_api import expect

DASHBOARD = '{"apiVersion":"v1","kind":"Dashboard","title":"quarterly-sales"}'
root = {}


def set_up():
    for name, role in (("root", "root"), ("ann", "app")):
        call("auth/role/add", name=role)
        call("auth/user/add", name=name, password=f"{name}'s")
        call("auth/user/grant", user=name, role=role)
    permission = {"permType": "READWRITE", "key": encode("/app/"), "range_end": encode("/app0")}
    call("auth/role/grant", name="app", perm=permission)
    call("auth/enable")
    root["token"] = call("auth/authenticate", name="root", password="root's")["token"]


def put_all(keys, value="1"):
    """Writes keys in one transaction, and returns its revision."""
    puts = [{"request_put": {"key": encode(key), "value": encode(value)}} for key in keys]
    return call("kv/txn", success=puts, **root)["header"]["revision"]


def count(prefix):
    return int(call("kv/range", **folder(prefix), count_only=True, **root).get("count", 0))


def open_as(page, user, address):
    page.goto(HOME + address)
    log_in(page, user)


def test_a_folder_of_20_000_keys_is_deleted_and_undone(page):
    for first in range(0, 20_000, 100):
        put_all([f"/big/{number:05}" for number in range(first, first + 100)])
    open_as(page, "root", "#/keys//big/")
    button(page, "Delete folder").click()
    expect(page.get_by_role("dialog")).to_contain_text("while the history or the backup has them")
    page.get_by_label("Write in steps").check()
    page.screenshot(path=f"{SCREENSHOTS}/steps.png")
    agree(page, "Delete")
    assert count("/big/") == 0
    button(page, "Undo").click()
    page.get_by_label("Write in steps").check()
    agree(page, "Undo")
    assert count("/big/") == 20_000


def test_the_json_of_an_application_is_no_kubernetes_object(page):
    put_all(["/cfg/db", "/cfg/dashboard"], DASHBOARD)
    open_as(page, "root", "#/keys//cfg/")
    button(page, "Delete folder").click()
    agree(page, "Delete")
    assert count("/cfg/") == 0
    button(page, "Undo").click()
    agree(page, "Undo")
    assert count("/cfg/") == 2
    dialog = choose_file(page, {"keys": [{"key": "/cfg/imported", "value": DASHBOARD}]})
    button(dialog, "Preview").click()
    agree(page, "Import")
    expect(search(page, "quarterly-sales")).to_have_count(3)
    page.goto(HOME + "#/keys//cfg/dashboard")
    button(page, "Edit").click()
    expect(page.get_by_role("textbox", name="Value")).to_be_visible()


def test_two_deletions_with_the_same_preview_are_two_rows(page):
    put_all(["/team-a/1", "/team-a/2", "/team-b/1", "/team-b/2"])
    pages = {"/team-a/": page, "/team-b/": page.context.new_page()}
    for prefix, tab in pages.items():
        open_as(tab, "root", f"#/keys/{prefix}")
        button(tab, "Delete folder").click()
        expect(tab.get_by_role("dialog")).to_contain_text("This will delete 2 keys.")
    for tab in pages.values():
        agree(tab, "Delete")
    go(page, "Changes")
    rows = change_rows(page)
    expect(rows.nth(0)).to_contain_text("deleted 2 keys under /team-b/")
    expect(rows.nth(1)).to_contain_text("deleted 2 keys under /team-a/")
    rows.nth(1).get_by_role("button", name="Undo revision").click()
    agree(page, "Undo")
    assert (count("/team-a/"), count("/team-b/")) == (2, 0)


def test_a_queue_does_not_hide_a_deleted_folder(page):
    put_all(["/flags/a", "/flags/b"])
    revision = call("kv/deleterange", **folder("/flags/"), **root)["header"]["revision"]
    for number in range(150):
        put_all([f"/queue/{number}"])
        call("kv/deleterange", key=f"/queue/{number}", **root)
    open_as(page, "root", "#/changes")
    expect(button(change_rows(page, "Recent deletions"), f"Undo revision {revision}")).to_be_in_viewport()
    page.screenshot(path=f"{SCREENSHOTS}/queue.png")
    page.get_by_label("Deletions only").check()
    rows = change_rows(page)
    expect(rows.nth(0)).to_contain_text("deleted 150 keys under /queue/ (150 deletions since")
    expect(rows.nth(1)).to_contain_text("deleted 2 keys under /flags/")
    expect(rows.nth(0).get_by_role("button", name="Undo revision")).to_have_count(0)
    rows.nth(0).get_by_role("link", name="Show all").click()
    expect(rows).to_have_count(100)
    expect(page.get_by_label("Prefix")).to_have_value("/queue/")


def test_a_queue_in_many_folders_does_not_hide_a_deleted_folder(page):
    put_all(["/victim/a", "/victim/b", "/victim/c"])
    revision = call("kv/deleterange", **folder("/victim/"), **root)["header"]["revision"]
    for number in range(40):
        put_all([f"/tasks/t{number}/spec", f"/tasks/t{number}/state", f"/q{number % 8}/job"])
        call("kv/deleterange", **folder(f"/tasks/t{number}/"), **root)
        call("kv/deleterange", key=f"/q{number % 8}/job", **root)
    open_as(page, "root", "#/changes")
    expect(button(change_rows(page, "Recent deletions"), f"Undo revision {revision}")).to_be_in_viewport()


def test_a_list_says_that_it_is_not_current(page):
    put_all(["/aging/first"])
    open_as(page, "root", "#/keys//aging/")
    detail = page.get_by_role("region", name="Selected key")
    expect(page.locator(".state small")).to_contain_text("leader:")
    expect(detail).to_contain_text("first")
    put_all(["/aging/second"])
    expect(detail).to_contain_text("The cluster has had writes since.")
    page.screenshot(path=f"{SCREENSHOTS}/as-of.png")
    button(detail, "Reload").click()
    expect(detail).to_contain_text("second")


def test_back_and_a_reload_keep_the_filter(page):
    put_all(["/a&b é/key"])
    open_as(page, "root", "#/changes")
    page.get_by_label("Prefix").fill("/a&b é/")
    page.get_by_label("Since").fill("2020-01-02T03:04:05")
    page.get_by_label("Include routine writes").check()
    expect(change_rows(page)).to_have_count(1)
    change_rows(page).get_by_role("link").click()
    expect(page.locator("h2.key")).to_have_text("/a&b é/key")
    for leave in (page.go_back, page.reload):
        leave()
        expect(page.get_by_label("Prefix")).to_have_value("/a&b é/")
        expect(page.get_by_label("Since")).to_have_value("2020-01-02T03:04:05")
        expect(page.get_by_label("Include routine writes")).to_be_checked()
        expect(change_rows(page)).to_have_count(1)
    go(page, "Changes")
    expect(page.get_by_label("Prefix")).to_have_value("")


def test_an_import_adds_the_missing_slash_and_refuses_a_file_without_keys(page):
    open_as(page, "root", "#/keys//cfg/")
    entries = [{"key": f"/staging/{name}", "value": "1"} for name in "ab"]
    for source, destination, expected in (("/staging/", "/production", "/production/"), ("/staging", "/qa/", "/qa/")):
        dialog = choose_file(page, {"keys": entries})
        dialog.get_by_label("Source prefix").fill(source)
        dialog.get_by_label("Destination prefix").fill(destination)
        button(dialog, "Preview").click()
        expect(dialog.locator("summary .key")).to_have_text([f"{expected}a", f"{expected}b"])
        agree(page, "Import")
        assert count(expected) == 2
    choose_file(page, {"keys": []})
    expect(page.get_by_text("Cannot import keys.json: the file has no keys")).to_be_visible()


def test_the_parts_of_a_large_import_are_one_operation(page):
    open_as(page, "root", "#/keys//parts/")
    entries = [{"key": f"/parts/{number}", "value": json.dumps("x" * 500_000)} for number in range(5)]
    button(choose_file(page, {"keys": entries}), "Preview").click()
    page.get_by_label("Write in steps").check()
    agree(page, "Import")
    go(page, "Changes")
    row = change_rows(page).first
    expect(row).to_contain_text("created 5 keys under /parts/")
    row.get_by_role("button", name="Undo revision").click()
    agree(page, "Undo")
    assert count("/parts/") == 0


def test_a_user_with_one_prefix_undoes_a_part_of_a_transaction(page):
    revision = put_all(["/app/mine", "/secret/theirs"])
    open_as(page, "ann", "#/changes")
    expect(change_rows(page)).to_contain_text("and keys that you may not read")
    button(page, f"Undo revision {revision}").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("it will be only partly undone")
    expect(dialog.locator("code")).to_have_text(f"quoratectl undo --revision {revision} --only-permitted-keys")
    page.screenshot(path=f"{SCREENSHOTS}/part.png")
    agree(page, "Undo")
    assert (count("/app/"), count("/secret/")) == (0, 1)


if __name__ == "__main__":
    set_up()
    main(globals())
