"""Undoes, imports and searches, with and without a login. The arguments are those of browser.py, for one member with a backup."""

import base64
import json
import re

from playwright.sync_api import expect

from backup import wait_for_backup
from browser import HOME, agree, authentication, call, go, json_object, log_in, main, open_key, put, read


def encode(text):
    return base64.b64encode(text.encode()).decode()


def put_all(keys, value="1"):
    """Writes keys in one transaction, and returns its revision."""
    puts = [{"request_put": {"key": encode(key), "value": encode(value)}} for key in keys]
    return call("kv/txn", success=puts)["header"]["revision"]


def folder(prefix):
    return {"key": prefix, "range_end": prefix[:-1] + "0"}


def delete(prefix, **request):
    return call("kv/deleterange", **folder(prefix), **request)["header"]["revision"]


def count(prefix):
    return int(call("kv/range", **folder(prefix), count_only=True).get("count", 0))


def contents(prefix):
    return {row["key"]: row.get("value") for row in call("kv/range", **folder(prefix)).get("kvs", [])}


def button(parent, name):
    return parent.get_by_role("button", name=name, exact=True)


def preview_undo(page, revision, prefix=""):
    page.goto(f"{HOME}#/changes/?prefix={prefix}")
    button(page, f"Undo revision {revision}").click()
    return page.get_by_role("dialog")


def preview_import(page, entries):
    with page.expect_file_chooser() as chooser:
        button(page, "Import").click()
    chooser.value.set_files({"name": "keys.json", "mimeType": "application/json", "buffer": json.dumps({"keys": entries}).encode()})
    return page.get_by_role("dialog")


def export(page):
    with page.expect_download() as download:
        button(page, "Export").click()
    return json.loads(download.value.path().read_bytes())["keys"]


def search(page, text):
    page.get_by_role("searchbox").fill(text)
    return page.get_by_role("list", name="Search results").get_by_role("link")


def test_a_compacted_prefix_delete_is_one_row_and_is_undone_from_the_backup(page):
    wait_for_backup(page)
    put_all([f"/staging/{number}" for number in range(42)], "lost value")
    revision = delete("/staging/")
    put("/later", "1")
    call("kv/compaction", revision=wait_for_backup(page))
    page.goto(HOME + "#/deletions")
    button(page, "deleted 42 keys under /staging/").click()
    page.get_by_text("/staging/7").click()
    expect(page.locator("pre.value")).to_have_text("lost value")
    button(page, f"Undo revision {revision}").click()
    expect(page.get_by_role("dialog")).to_contain_text("Source: the continuous backup")
    assert count("/staging/") == 0
    agree(page, "Undo")
    assert count("/staging/") == 42


def test_a_compacted_version_of_a_deleted_key_is_restored(page):
    revision = put("/compacted/key", "old")["header"]["revision"]
    delete("/compacted/")
    call("kv/compaction", revision=wait_for_backup(page))
    page.goto(f"{HOME}#/keys//compacted/key?history={revision}")
    button(page, "Restore this version").click()
    expect(page.get_by_text("Restored the value")).to_be_visible()
    assert read("/compacted/key") == "old"


def test_the_prefix_filter_limits_the_undo_and_its_command(page):
    put_all(["/teams/a b/1", "/teams/c/1"])
    revision = delete("/teams/")
    dialog = preview_undo(page, revision, "/teams/a%20b/")
    expect(dialog.locator("code")).to_have_text(f"quoratectl undo --revision {revision} --prefix '/teams/a b/'")
    expect(dialog).to_contain_text("Source: the cluster's history")
    agree(page, "Undo")
    assert list(contents("/teams/")) == [encode("/teams/a b/1")]


def test_an_undo_overwrites_only_conflicts_that_were_shown_and_accepted(page):
    put_all(["/conflict/a", "/conflict/b"])
    dialog = preview_undo(page, delete("/conflict/"))
    expect(dialog).to_contain_text("This will restore 2 keys.")
    put("/conflict/a", "newer")
    button(dialog, "Undo").click()
    button(dialog, "Preview again").click()
    expect(dialog).to_contain_text("conflict: changed again")
    expect(button(dialog, "Undo")).to_be_disabled()
    assert count("/conflict/") == 1
    dialog.get_by_label("Overwrite the later changes").check()
    expect(dialog.locator("code")).to_contain_text("--overwrite")
    agree(page, "Undo")
    assert read("/conflict/a") == "1"


def test_kubernetes_objects_get_the_recover_command_instead_of_an_undo(page):
    put("/registry/configmaps/shop/a", json_object("ConfigMap", "a"))
    dialog = preview_undo(page, delete("/registry/"))
    expect(dialog.locator("code")).to_contain_text("quoratectl recover")
    expect(button(dialog, "Undo")).to_have_count(0)
    # No object is left, but the incident is still listed.
    page.goto(HOME + "#/deletions")
    expect(page.locator(".incidents code")).to_contain_text("quoratectl recover")


def test_deleting_a_folder_skips_protected_keys_and_offers_the_undo(page):
    put_all(["/mixed/", "/mixed/a", "/mixed/sub/b"])
    put("/mixed/lock", "", lease=call("lease/grant", TTL=600)["ID"])
    put("/mixed/object", json_object("ConfigMap", "a"))
    go(page, "Keys")
    open_key(page, "/mixed/")
    names = page.get_by_role("table", name="Folder contents").get_by_role("link")
    expect(names).to_have_text(["/mixed/", "a", "lock", "object", "sub/"])
    button(page, "Delete folder").click()
    expect(page.get_by_role("dialog")).to_contain_text("2 keys will be skipped")
    agree(page, "Delete")
    expect(names).to_have_text(["lock", "object"])
    button(page, "Undo").click()
    agree(page, "Undo")
    expect(names).to_have_count(5)
    # A key with the name of its folder has its own page.
    names.first.click()
    button(page, "Delete").click()
    agree(page, "Delete")
    button(page, "Undo").click()
    agree(page, "Undo")
    assert read("/mixed/") == "1"


def test_an_import_restores_the_exported_bytes_but_no_leased_keys(page):
    put(b"/bytes/\xff\0", bytes(range(256)))
    put("/bytes/é", "\ufeffa\r\n\0")
    put("/bytes/empty", "")
    original = contents("/bytes/")
    put("/bytes/lock", "", lease=call("lease/grant", TTL=600)["ID"])
    page.goto(HOME + "#/keys//bytes/")
    entries = export(page)
    delete("/bytes/")
    dialog = preview_import(page, entries + [{"key": "/bytes/object", "value": json_object("ConfigMap", "a")}])
    for text in ("This will import 3 keys.", "1 key had a lease", "1 key will be skipped"):
        expect(dialog).to_contain_text(text)
    assert count("/bytes/") == 0
    agree(page, "Import")
    assert contents("/bytes/") == original


def test_an_invalid_file_is_refused_before_the_preview(page):
    page.goto(HOME + "#/keys//invalid/")
    for entries, reason in (
        ([{"key": "/other", "value": ""}], "/other is outside this folder"),
        ([{"key": "/invalid/a", "value": ""}] * 2, "appears twice"),
        ([{"key": "/invalid/a", "value": 1}], 'entry 1 needs a "value"'),
    ):
        preview_import(page, entries)
        expect(page.get_by_role("alert")).to_contain_text(reason)


def test_a_large_import_has_steps_and_its_export_has_one_revision(page):
    entries = [{"key": f"/large/{number:04}", "value": "x" * 400} for number in range(5_000)]
    page.goto(HOME + "#/keys//large/")
    dialog = preview_import(page, entries)
    expect(dialog).to_contain_text("not atomic")
    expect(button(dialog, "Import")).to_be_disabled()
    dialog.get_by_label("Write in steps").check()
    agree(page, "Import")

    def change_last_key(route):
        if "revision" in route.request.post_data_json:
            put("/large/4999", "changed during the export")
        route.continue_()

    page.route("**/v3/kv/range", change_last_key)
    assert export(page) == entries
    assert read("/large/4999") == "changed during the export"


def test_an_interrupted_undo_in_steps_is_resumed(page):
    for first in range(0, 5_000, 100):
        put_all([f"/large/{number:04}" for number in range(first, first + 100)], "x" * 4_000)
    revision = delete("/large/")
    dialog = preview_undo(page, revision)
    page.route("**/v3/inspect/undo", lambda route: route.abort() if "next_key" in route.request.post_data_json else route.continue_())
    dialog.get_by_label("Write in steps").check()
    button(dialog, "Undo").click()
    expect(dialog.get_by_role("alert")).to_contain_text("not responding")
    restored = count("/large/")
    expect(dialog).to_contain_text(f"Changed {restored:,} of 5,000 keys.")
    expect(dialog.locator("code")).to_contain_text(f"quoratectl undo --revision {revision} --in-steps --resume ")
    page.unroute("**/v3/inspect/undo")
    button(dialog, "Preview again").click()
    expect(dialog).to_contain_text(f"This will restore {5_000 - restored:,} keys.")
    dialog.get_by_label("Write in steps").check()
    agree(page, "Undo")
    assert count("/large/") == 5_000


def test_a_folder_that_was_deleted_in_steps_is_rolled_back(page):
    # Only the keys count towards the size of a deletion.
    for batch in range(25):
        put_all([f"/long/sub/{batch}-{number}-{'k' * 4_000}" for number in range(100)])
    page.goto(HOME + "#/keys//long/")
    button(page, "Delete folder").click()
    page.get_by_label("Write in steps").check()
    agree(page, "Delete")
    assert count("/long/") == 0
    put("/outside", "1")
    button(page, "Undo").click()
    expect(page.locator(".command code")).to_have_text(re.compile(r"undo --to \d+ --prefix /long/$"))
    page.get_by_label("Write in steps").check()
    agree(page, "Undo")
    assert count("/long/") == 2_500
    assert read("/outside") == "1"


def test_search_finds_substrings_in_pages(page):
    put_all(["/app/Billing/url", "/billing/plan", "/private/billing"])
    go(page, "Keys")
    results = search(page, "billing")
    expect(results).to_have_text(["/app/Billing/url", "/billing/plan", "/private/billing"])
    search(page, "/billing/")
    button(page, "Match anywhere").click()
    expect(results).to_have_count(2)
    expect(search(page, "/url")).to_have_text(["/app/Billing/url"])
    results.click()
    expect(page.locator("pre.value")).to_have_text("1")
    expect(search(page, "arge/")).to_have_count(200)
    button(page, "Continue search").click()
    expect(results.last).to_have_text("/large/0399")
    search(page, "no such name")
    expect(page.get_by_text("No keys found.")).to_be_visible()


def test_a_user_searches_imports_and_undoes_only_permitted_keys(page):
    for name in ("root", "alice"):
        call("auth/role/add", name=name)
        call("auth/user/add", name=name, password=f"{name}'s")
        call("auth/user/grant", user=name, role=name)
    for name, access in (("app", "READWRITE"), ("billing", "READ")):
        call("auth/role/grant", name="alice", perm={"permType": access, "key": encode(f"/{name}/"), "range_end": encode(f"/{name}0")})
    with authentication() as root:
        page.reload()
        log_in(page, "alice")
        go(page, "Keys")
        expect(search(page, "billing")).to_have_text(["/app/Billing/url", "/billing/plan"])
        open_key(page, "/billing/")
        expect(preview_import(page, [{"key": "/billing/new", "value": "1"}])).to_contain_text("permission denied")
        agree(page, "Cancel")
        open_key(page, "/app/")
        expect(page.locator("h2.key")).to_have_text("/app/")
        preview_import(page, [{"key": "/app/new", "value": "imported"}])
        agree(page, "Import")
        delete("/private/", token=root)
        read_only_revision = delete("/billing/", token=root)
        revision = delete("/app/", token=root)
        expect(preview_undo(page, read_only_revision)).to_contain_text("permission denied")
        agree(page, "Cancel")
        expect(page.get_by_role("table", name="Changes")).not_to_contain_text(re.compile("private|root"))
        preview_undo(page, revision)
        agree(page, "Undo")
        button(page, "Sign out").click()
        log_in(page, "root")
        expect(page.locator("tbody tr").first).to_contain_text("alice")
    assert read("/app/new") == "imported"
    assert count("/billing/") == 0


def test_the_editor_warns_before_it_breaks_json(page):
    put("/json", '{"pool": 5}')
    page.goto(HOME + "#/keys//json")
    button(page, "Edit").click()
    page.get_by_label("Value").fill('{"pool": 5,, }')
    button(page, "Save").click()
    agree(page, "Cancel")
    assert read("/json") == '{"pool": 5}'
    button(page, "Save").click()
    agree(page, "Save anyway")
    expect(page.locator("pre.value")).to_have_text('{"pool": 5,, }')


def test_a_forecast_needs_a_day_of_new_keys_unless_it_is_urgent(page):
    def expect_forecast(minutes, text):
        def backdate(route):
            response = route.fetch()
            writes = response.json()
            route.fulfill(response=response, json={**writes, "first_at": int(writes.get("last_at", 0)) - minutes * 60_000})

        page.route("**/v3/inspect/writes", backdate)
        go(page, "Growth")
        expect(page.locator(".heading")).to_contain_text(text)
        go(page, "Keys")
        expect(page.get_by_role("searchbox")).to_be_visible()

    def fill_quota(route):
        response = route.fetch()
        content = response.json()
        status = content["members"][0]["status"]
        status["quota"] = int(status["db_size_in_use"]) + 1_000
        route.fulfill(response=response, json=content)

    call("kv/compaction", revision=wait_for_backup(page))
    for _ in range(8):
        put("/growth/same", "1")
    expect_forecast(1_440, "The key count is not growing")
    for batch in range(16):
        put_all([f"/growth/{batch}/{number}" for number in range(100)])
    expect_forecast(12, "Not enough data")
    expect_forecast(1_440, "New keys are adding")
    page.route("**/v3/inspect/members", fill_quota)
    expect_forecast(12, "The quota will be reached in")
    page.unroute_all(behavior="ignoreErrors")


if __name__ == "__main__":
    main(globals())
