"""Undoes, imports and searches, with and without a login. The arguments are those of browser.py, for one member with a backup."""

import base64
import json
import re
import urllib.request

from playwright.sync_api import expect

from backup import wait_for_backup
from browser import (HOME, URLS, agree, authentication, call, change_rows, go, json_object, log_in,
                     main, open_key, put, read)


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
    button(change_rows(page), f"Undo revision {revision}").click()
    return page.get_by_role("dialog")


def choose_file(page, content, encoding="utf-8"):
    with page.expect_file_chooser() as chooser:
        button(page, "Import").click()
    buffer = json.dumps(content).encode(encoding)
    chooser.value.set_files({"name": "keys.json", "mimeType": "application/json", "buffer": buffer})
    return page.get_by_role("dialog")


def preview_import(page, entries):
    dialog = choose_file(page, {"keys": entries})
    button(dialog, "Preview").click()
    expect(page.get_by_label("Source prefix")).to_have_count(0)
    return dialog


def export(page):
    with page.expect_download() as download:
        button(page, "Export").click()
    return json.loads(download.value.path().read_bytes())


def search(page, text):
    page.get_by_role("searchbox").fill(text)
    return page.get_by_role("list", name="Search results").get_by_role("link")


def test_a_compacted_prefix_delete_is_one_row_and_is_undone_from_the_backup(page):
    wait_for_backup(page)
    put_all([f"/staging/{number}" for number in range(42)], "lost value")
    revision = delete("/staging/")
    put("/later", "1")
    call("kv/compaction", revision=wait_for_backup(page))
    page.goto(HOME + "#/changes/?deletions")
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
    choices = dialog.locator("footer button")
    expect(choices).to_have_text(["Cancel", "Overwrite", "Keep newer values"])
    assert count("/conflict/") == 1
    agree(page, "Overwrite")
    assert read("/conflict/a") == "1"


def test_an_undo_keeps_newer_values(page):
    put_all(["/keep/a", "/keep/b", "/keep/c"])
    revision = delete("/keep/")
    put("/keep/a", "newer")
    expect(preview_undo(page, revision)).to_contain_text("Later writes changed 1 key again")
    put("/keep/b", "after the preview")
    agree(page, "Keep newer values")
    expect(page.get_by_text("Restored 1 key. Kept the newer value of 2 keys.")).to_be_visible()
    assert [read(f"/keep/{name}") for name in "abc"] == ["newer", "after the preview", "1"]


def test_a_folder_is_deleted_beside_a_writer(page):
    put_all(["/written/cold", "/written/hot"])
    page.goto(HOME + "#/keys//written/")
    button(page, "Delete folder").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("This will delete 2 keys.")
    put("/written/hot", "2")
    button(dialog, "Delete").click()
    expect(dialog.get_by_role("alert")).to_contain_text("nothing was written")
    agree(page, "Keep newer values")
    assert list(contents("/written/")) == [encode("/written/hot")]


def test_the_preview_leads_with_deletions_and_says_what_it_cannot_undo(page):
    put("/preview/old", "0")
    dialog = preview_undo(page, put_all(["/preview/old", "/preview/a", "/preview/b"]))
    expect(dialog).to_contain_text("This will delete 2 keys and restore 1 key.")
    expect(dialog).to_contain_text(re.compile(r"Revision \d+ was written (just now|.* ago)"))
    expect(dialog).to_contain_text("clients that cache these keys without watching them")
    expect(dialog).to_contain_text("Data outside the store does not come back.")


def test_an_undo_of_v2_keys_has_steps_and_is_one_row(page):
    for name in "abc":
        url = f"{URLS[0]}/v2/keys/v2/{name}"
        urllib.request.urlopen(urllib.request.Request(url, b"value=1", method="PUT"))
    revision = delete("/v2/")
    dialog = preview_undo(page, revision)
    expect(dialog).to_contain_text("not atomic: v2 watchers need a revision for each of 3 keys")
    revert = dialog.locator("code").last
    expect(revert).to_have_text(re.compile(rf"^quoratectl undo --revert {revision} --operation \d+ --in-steps$"))
    dialog.get_by_label("Write in steps").check()
    agree(page, "Undo")
    row = change_rows(page).first
    expect(row).to_contain_text(f"undo of {revision}: restored 3 keys under /v2/ (3 steps")
    put("/v2/a", "newer")
    row.get_by_role("button", name="Undo revision").click()
    expect(dialog).to_contain_text("This will delete 3 keys.")
    dialog.get_by_label("Write in steps").check()
    agree(page, "Keep newer values")
    assert list(contents("/v2/")) == [encode("/v2/a")]


def test_rows_are_folded_across_pages(page):
    def shorten_page(route):
        """Ends each page after one revision, as the member does on a busy cluster."""
        request = route.request.post_data_json
        route.continue_(post_data=json.dumps({**request, "limit": 1}))

    for number in range(5):
        put("/v2/hot", str(number))
    page.goto(HOME + "#/changes/?prefix=/v2/")
    rows = change_rows(page)
    expect(rows).to_have_count(9)
    expect(rows.first).to_contain_text("4 updates since")
    texts = rows.all_text_contents()
    page.route("**/v3/inspect/revisions", shorten_page)
    page.reload()
    expect(rows).to_have_text(texts)


def test_a_deletion_is_on_the_first_screen_beside_routine_writes(page):
    put_all(["/flags/a", "/flags/b"])
    revision = delete("/flags/")
    for number in range(120):
        put(f"/busy/{number}", "1")
    lease = call("lease/grant", TTL=600)["ID"]
    for number in range(3):
        put("/busy/0", "1")
        put("/busy/lock", str(number), lease=lease)
    put("/registry/configmaps/busy/a", json_object("ConfigMap", "a"))
    go(page, "Changes")
    expect(page.get_by_text("Not listed")).to_contain_text(
        "3 writes that changed no value, 3 writes of keys with a lease or TTL, "
        "1 write of Kubernetes objects")
    expect(change_rows(page).first).to_contain_text("/busy/119")
    undo = button(change_rows(page, "Recent deletions"), f"Undo revision {revision}")
    expect(undo).to_be_in_viewport()
    undo.click()
    agree(page, "Undo")
    assert count("/flags/") == 2
    button(page, "Show").click()
    expect(change_rows(page).filter(has_text="/busy/lock")).to_have_count(3)
    expect(change_rows(page).filter(has_text="/registry/configmaps/busy/a")).to_have_count(1)


def test_revisions_without_a_time_are_reported(page):
    page.route("**/v3/inspect/revisions", lambda route: route.fulfill(json={"untimed_revision": 7}))
    go(page, "Changes")
    expect(page.locator(".notice")).to_contain_text("up to 7 were imported without their times")


def test_kubernetes_objects_get_the_recover_command_instead_of_an_undo(page):
    put("/registry/configmaps/shop/a", json_object("ConfigMap", "a"))
    dialog = preview_undo(page, delete("/registry/"), "/registry/")
    expect(dialog.locator("code")).to_contain_text("quoratectl recover")
    expect(button(dialog, "Undo")).to_have_count(0)
    # No object is left, but the incident is still listed.
    page.goto(HOME + "#/changes/?deletions")
    expect(page.locator(".incidents")).to_contain_text("quoratectl recover configmap/a -n shop")


def test_deleting_a_folder_skips_protected_keys_and_offers_the_undo(page):
    put_all(["/mixed/", "/mixed/a", "/mixed/sub/b"])
    put("/mixed/lock", "", lease=call("lease/grant", TTL=600)["ID"])
    put("/mixed/object", "k8s:enc:aescbc:v1:key:")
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
    entries = export(page)["keys"]
    delete("/bytes/")
    dialog = preview_import(page, entries + [{"key": "/bytes/object", "value": "k8s:enc:aescbc:v1:key:"}])
    for text in ("This will import 3 keys.", "1 key had a lease", "1 key will be skipped"):
        expect(dialog).to_contain_text(text)
    assert count("/bytes/") == 0
    agree(page, "Import")
    assert contents("/bytes/") == original


def test_an_invalid_file_is_refused_before_the_preview(page):
    page.goto(HOME + "#/keys//invalid/")
    for entries, reason in (
        ([{"key": "/invalid/a", "value": ""}] * 2, "appears twice"),
        ([{"key": "/invalid/a", "value": 1}], 'entry 1 needs a "value"'),
    ):
        choose_file(page, {"keys": entries})
        expect(page.get_by_role("alert")).to_contain_text(reason)
    choose_file(page, {"keys": [{"key": "/invalid/a", "value": ""}]}, "utf-16")
    expect(page.get_by_role("alert")).to_contain_text("is in UTF-16")


def test_an_export_is_imported_to_another_prefix(page):
    put_all(["/test/db/host", "/test/db/port"])
    page.goto(HOME + "#/keys//test/")
    content = export(page)
    page.goto(HOME + "#/keys//production/")
    expect(page.get_by_text("This folder is empty.")).to_be_visible()
    dialog = choose_file(page, content)
    expect(dialog.get_by_label("Source prefix")).to_have_value("/test/")
    expect(dialog.get_by_label("Destination prefix")).to_have_value("/production/")
    dialog.get_by_label("Source prefix").fill("/other/")
    button(dialog, "Preview").click()
    expect(dialog.get_by_role("alert")).to_contain_text("/test/db/host does not start with")
    dialog.get_by_label("Source prefix").fill("/test/")
    button(dialog, "Preview").click()
    expect(page.get_by_text("/production/db/host")).to_be_visible()
    agree(page, "Import")
    assert list(contents("/production/")) == [
        encode("/production/db/host"), encode("/production/db/port")]


def test_a_folder_lists_values_and_times_in_pages_by_name(page):
    for first in range(0, 250, 50):
        put_all([f"/list/{number:03}" for number in range(first, first + 50)], "x" * first)
    put("/list/001", "x" + "é" * 200)
    put("/list/002", "k8s\0cHJpdmF0")
    page.goto(HOME + "#/keys//list/")
    table = page.get_by_role("table", name="Folder contents")
    expect(table.get_by_role("link")).to_have_text([f"{number:03}" for number in range(100)])
    rows = table.locator("tbody tr")
    expect(rows.nth(1).locator(".excerpt")).to_have_text(re.compile("^xé+…$"))
    expect(rows.nth(1).locator("time")).to_have_text(re.compile("just now|ago"))
    expect(rows.nth(2)).to_contain_text("Kubernetes object")
    for name, first in (("Next", "100"), ("Next", "200"), ("Previous", "100")):
        button(page, name).click()
        expect(table.get_by_role("link").first).to_have_text(first)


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
    assert export(page)["keys"] == entries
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
    expect(dialog.locator("code")).to_have_text([
        f"quoratectl undo --revision {revision} --in-steps --keep-newer={revision}",
        re.compile(rf"^quoratectl undo --revert {revision} --operation \d+ --in-steps$")])
    put("/large/4999", "newer")
    page.unroute("**/v3/inspect/undo")
    button(dialog, "Preview again").click()
    expect(dialog).to_contain_text(f"This will restore {5_000 - restored:,} keys.")
    dialog.get_by_label("Write in steps").check()
    agree(page, "Keep newer values")
    assert count("/large/") == 5_000
    assert read("/large/4999") == "newer"


def test_a_folder_that_was_deleted_in_steps_is_rolled_back(page):
    # Only the keys count towards the size of a deletion.
    for batch in range(25):
        put_all([f"/long/sub/{batch}-{number}-{'k' * 4_000}" for number in range(100)])
    page.goto(HOME + "#/keys//long/")
    button(page, "Delete folder").click()
    page.get_by_label("Write in steps").check()
    agree(page, "Delete")
    assert count("/long/") == 0
    put("/long/sub/other", "1")
    button(page, "Undo").click()
    command = re.compile(r"undo --revert \d+ --operation \d+$")
    expect(page.locator(".command code").first).to_have_text(command)
    page.get_by_label("Write in steps").check()
    agree(page, "Undo")
    assert count("/long/") == 2_501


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


def test_search_finds_values_but_not_those_of_secrets(page):
    put("/hosts/a", "é" * 300 + " host=DB7.internal port=1")
    put("/hosts/secret", "k8s\0db7.internal")
    go(page, "Keys")
    results = search(page, "db7.internal")
    expect(results).to_have_text([re.compile("^/hosts/a…é+ host=DB7.internal port=1$")])
    expect(results.locator("mark")).to_have_text("DB7.internal")
    page.get_by_label("Search values, too").uncheck()
    expect(page.get_by_text("No keys found.")).to_be_visible()


def test_a_user_searches_imports_and_undoes_only_permitted_keys(page):
    for name in ("root", "alice"):
        call("auth/role/add", name=name)
        call("auth/user/add", name=name, password=f"{name}'s")
        call("auth/user/grant", user=name, role=name)
    for name, access in (("app", "READWRITE"), ("billing", "READ")):
        call("auth/role/grant", name="alice", perm={"permType": access, "key": encode(f"/{name}/"), "range_end": encode(f"/{name}0")})
    put("/private/note", "billing")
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
        expect(preview_undo(page, read_only_revision)).to_contain_text("you may not write this key")
        agree(page, "Cancel")
        expect(page.get_by_role("table", name="Changes")).not_to_contain_text(re.compile("private|root"))
        preview_undo(page, revision)
        agree(page, "Undo")
        button(page, "Sign out").click()
        log_in(page, "root")
        expect(change_rows(page).first).to_contain_text("alice")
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


def test_the_editor_changes_only_the_bytes_that_were_touched(page):
    # The value, and the bytes that the typed text becomes.
    cases = [
        (b"a=1\r\nb=2\r\n", "x\n", b"x\r\n"),
        (b"a\rb\r", "x", b"x"),
        (b"\na\r\nb\nc\r\r\n", "x\n", b"x\n"),
        ("\ufeffa\0\x85\u2028e\u0301\n".encode(), "x", b"x"),
        (b"\\r\r\n\n", " 78 ", b"x"),
        (b"a\xff\r\n", " 78 ", b"x"),
    ]
    for number, (value, typed, added) in enumerate(cases):
        put(f"/exact/{number}/a", value)
        page.goto(f"{HOME}#/keys//exact/{number}/a")
        expect(page.locator("h2.key")).to_have_text(f"/exact/{number}/a")
        button(page, "Edit").click()
        for position in ("Control+Home", "Control+End"):
            page.locator("textarea").press(position)
            page.keyboard.type(typed)
        button(page, "Save").click()
        expect(button(page, "Edit")).to_be_visible()
        [saved] = contents(f"/exact/{number}/").values()
        assert base64.b64decode(saved) == added + value + added, (value, base64.b64decode(saved))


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
