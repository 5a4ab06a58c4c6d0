"""Uses the pages that read the continuous backup, after a compaction. The arguments are those of browser.py, for one member."""

import base64
import glob
import os
import re

from playwright.sync_api import expect

from browser import (HOME, SCREENSHOTS, authentication, call, change_rows, deployment, go,
                     json_object, log_in, main, put)

WEB = "/registry/deployments/shop/web"


def backup():
    return call("inspect/members")["members"][0]["status"]["backup"]


def wait_for_backup(page):
    revision = call("kv/range", key="a")["header"]["revision"]
    for _ in range(600):
        if backup().get("revision") == revision:
            return revision
        page.wait_for_timeout(100)
    raise AssertionError(backup())


def show(page):
    page.get_by_role("button", name="Search", exact=True).click()


def test_a_namespace_is_one_deletion_and_a_failed_txn_is_none(page):
    wait_for_backup(page)
    namespace = lambda **more: put("/registry/namespaces/shop", json_object("Namespace", "", metadata={"name": "shop", **more}))
    namespace()
    for replicas in (3, 7):
        put(WEB, deployment("web", replicas, "web:1"))
    for number in range(122):
        put(f"/registry/configmaps/shop/c{number}", json_object("ConfigMap", f"c{number}"))
    put("/registry/configmaps/blog/kept", json_object("ConfigMap", "kept", "blog"))
    put("/registry/secrets/blog/db", b"k8s:enc:aescbc:v1:key1:\xff")
    began = namespace(deletionTimestamp="2026-01-01T00:00:00Z")["header"]["revision"]
    for prefix in ("/registry/configmaps/shop/", WEB, "/registry/namespaces/shop", "/registry/secrets/blog/"):
        call("kv/deleterange", key=prefix, range_end=prefix + "~")
    kept = base64.b64encode(b"/registry/configmaps/blog/kept").decode()
    call("kv/txn", compare=[{"key": kept, "target": "MOD", "mod_revision": 2}], success=[{"request_delete_range": {"key": kept}}])
    call("kv/compaction", revision=wait_for_backup(page))
    page.reload()
    page.goto(HOME + "#/changes/?deletions")
    titles = page.locator(".incidents h3")
    expect(titles).to_have_text(["secret/db in blog", "namespace/shop"])
    expect(page.locator(".command code")).to_have_text([
        re.compile("recover secret/db -n blog .* --encryption-provider-config FILE"),
        f"quoratectl recover namespace/shop --since {began} --apply"])
    expect(page.locator(".notice")).to_have_count(0)
    page.get_by_text("124 objects").click()
    expect(page.get_by_text("and 74 more")).to_be_visible()
    page.screenshot(path=f"{SCREENSHOTS}/deletions.png")
    page.get_by_label("Kind").fill("deploy")
    show(page)
    expect(titles).to_have_text(["namespace/shop"])
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_text("Copied.")).to_be_visible()


def test_compacted_changes_are_paged_filtered_and_recovered(page):
    go(page, "Changes")
    expect(page.get_by_text(re.compile("Not listed: .* of Kubernetes objects"))).to_be_visible()
    page.get_by_label("Include Kubernetes objects").check()
    rows = change_rows(page)
    expect(rows).to_have_count(100)
    page.get_by_role("button", name="Search backup").click()
    expect(rows).to_have_count(132)
    # This member's console is read-only, so it shows only the command.
    page.get_by_role("button", name="deleted 122 keys").click()
    expect(page.get_by_text("Showing 100 of 122 keys.")).to_be_visible()
    expect(page.locator(".command code")).to_have_text("quoratectl undo --revision 130")
    expect(page.get_by_role("button", name="Undo")).to_have_count(0)
    page.get_by_label("Namespace").fill("blog")
    show(page)
    expect(rows).to_have_count(3)
    page.screenshot(path=f"{SCREENSHOTS}/changes.png")
    page.get_by_label("Namespace").fill("shop")
    page.get_by_label("Kind").fill("Deployment")
    page.get_by_label("Deletions only").check()
    expect(rows).to_have_text([re.compile(WEB)])
    page.get_by_role("link", name="Recover", exact=True).click()
    expect(page.locator("pre.value")).to_contain_text("replicas: 7")
    expect(page.locator(".command code")).to_have_text(f"quoratectl recover {WEB} --at 128 --apply")
    page.screenshot(path=f"{SCREENSHOTS}/recover.png")


def test_the_command_for_an_encrypted_object_asks_for_the_keys(page):
    page.goto(f"{HOME}#/changes/recover//registry/secrets/blog/db")
    command = page.locator(".command code")
    expect(command).to_contain_text("--encryption-provider-config FILE --apply")
    expect(page.locator(".empty")).to_have_count(0)


def test_compacted_versions_are_labelled_and_recovered(page):
    page.goto(f"{HOME}#/keys/{WEB}?history")
    labels = page.locator(".versions span")
    expect(labels).to_have_text(["deleted", "spec.replicas 3 → 7", "created"])
    labels.nth(1).click()
    expect(page.locator(".added")).to_have_text("+7")
    page.screenshot(path=f"{SCREENSHOTS}/history.png")
    page.goto(f"{HOME}#/keys/{WEB}?history=3")
    expect(labels).to_have_text(["created"])
    page.get_by_role("link", name="Recover", exact=True).click()
    expect(page.locator("pre.value")).to_contain_text("replicas: 3")
    put(WEB, deployment("web", 1, "web:1"))
    page.goto(f"{HOME}#/keys/{WEB}?history")
    page.get_by_role("button", name="Search backup").click()
    expect(labels).to_have_text(["created", "deleted", "spec.replicas 3 → 7", "created"])


def test_only_root_sees_the_backup(page):
    for name in ("root", "alice"):
        call("auth/role/add", name=name)
        call("auth/user/add", name=name, password=f"{name}'s")
        call("auth/user/grant", user=name, role=name)
    call("auth/role/grant", name="alice", perm={"key": "AA==", "range_end": "AA=="})
    with authentication():
        page.reload()
        log_in(page, "alice")
        expect(page.get_by_role("heading", name="has a leader")).to_be_visible()
        page.screenshot(path=f"{SCREENSHOTS}/overview.png")
        page.goto(HOME + "#/changes/?deletions")
        expect(page.get_by_text("No deleted objects found")).to_be_visible()
        expect(page.locator(".notice")).to_contain_text(["has been compacted"] * 2)


def test_recent_deletions_are_listed_while_the_backup_fails(page):
    call("kv/deleterange", key=WEB)
    for path in glob.glob(backup()["url"] + "/*/parts/*"):
        os.truncate(path, 5)
    page.goto(HOME + "#/changes/?deletions")
    expect(page.get_by_text("Could not read part of the backup").first).to_be_visible()
    expect(page.locator(".incidents h3")).to_have_text(["deployment/web in shop"])


if __name__ == "__main__":
    main(globals())
