"""Uses the console of a cluster of three in headless Chromium, as an operator does.

Arguments: the browser, a directory for screenshots, and for each member its URL and the id of its process. Below /many/
there are COUNT keys in directories of 1,000, and below /flat/ 2,000 keys. Every test_* function gets a new page; they run
in order, and the last ones log in and kill the leader.
"""

import base64
import contextlib
import http.client
import json
import os
import re
import signal
import sys
import urllib.error
import urllib.request

from playwright.sync_api import expect, sync_playwright

CHROMIUM, SCREENSHOTS, COUNT, *MEMBERS = sys.argv[1:]
URLS = MEMBERS[::2]
PIDS = dict(zip(URLS, map(int, MEMBERS[1::2])))
HOME = URLS[0] + "/ui/"
REBOOT_LOCK = "/coreos.com/updateengine/rebootlock/semaphore"
PAGES = ["Overview", "Events", "Keys", "Changes", "Growth", "Clients", "Leases", "Locks", "Reboot lock", "Users", "Backup"]
# The machine may be busy.
LIMIT_MS = 30_000
FLAGS = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
         "--disable-component-update", "--disable-sync"]


def call(path, token=None, url=URLS[0], **request):
    """Makes a call without the console. Keys and values are texts or bytes."""
    encode = lambda value: base64.b64encode(value if isinstance(value, bytes) else value.encode()).decode()
    for name in ("key", "value", "range_end"):
        if name in request:
            request[name] = encode(request[name])
    headers = {"Authorization": token} if token else {}
    message = urllib.request.Request(f"{url}/v3/{path}", json.dumps(request).encode(), headers)
    return json.load(urllib.request.urlopen(message))


def put(key, value, **request):
    return call("kv/put", key=key, value=value, **request)


def read(key):
    """The value of a key; None if it does not exist."""
    rows = call("kv/range", key=key).get("kvs")
    return rows and base64.b64decode(rows[0].get("value", "")).decode()


def go(page, name):
    """Opens a page by the navigation."""
    # Not by position, because the other links may appear at that moment and move this one.
    link = page.get_by_role("navigation", name="Pages").get_by_role("link", name=name, exact=True)
    link.dispatch_event("click")


def open_key(page, key):
    page.get_by_role("searchbox").fill(key)
    page.get_by_role("searchbox").press("Enter")


def change_rows(page, table="Changes"):
    return page.get_by_role("table", name=table, exact=True).locator("tbody tr")


def test_unused_pages_are_hidden_but_can_be_opened(page):
    page.goto(HOME + "#/reboot")
    page.reload()
    links = page.get_by_role("navigation", name="Pages").get_by_role("link")
    optional = links.filter(has_text="Reboot lock")
    expect(optional).to_have_count(1)
    page.goto(HOME)
    expect(optional).to_have_count(0)


def test_every_page_has_content(page):
    for name, role in (("root", "root"), ("alice", "reader")):
        call("auth/role/add", name=role)
        call("auth/user/add", name=name, password=f"{name}'s")
        call("auth/user/grant", user=name, role=role)
    permission = {"key": base64.b64encode(b"/app/").decode(), "range_end": base64.b64encode(b"/app0").decode()}
    call("auth/role/grant", name="reader", perm=permission)
    put("/app/config", '{"port": 80}')
    lease = call("lease/grant", TTL="600")["ID"]
    put(f"/locks/deploy/{int(lease):x}", "", lease=lease)
    put(REBOOT_LOCK, '{"semaphore":1,"max":2,"holders":["m7"],"since":{"m7":1}}')
    put("/registry/health", "")
    page.reload()
    expected = {
        "Overview": "All 3 members are up", "Keys": "app/", "Growth": "/many/", "Clients": "127.0.0.1",
        "Leases": f"{int(lease):x}", "Locks": "/locks/deploy", "Reboot lock": "m7",
        "Changes": "/registry/health", "Users": "alice", "Backup": "Download snapshot", "Events": "became the leader in term",
    }
    for name in PAGES:
        go(page, name)
        expect(page.get_by_role("main")).to_contain_text(expected[name])
        expect(page.locator(".failure")).to_have_count(0)


def test_growth_groups_kubernetes_objects(page):
    for number in range(12):
        put(f"/registry/configmaps/team-{number}/settings", "x")
    put("/registry/example.com/widgets/shop/big", "x" * 100_000)
    for _ in range(5):
        put("/registry/minions/busy", "x")
    page.goto(HOME + "#/growth//registry/")
    rows = lambda name: page.get_by_role("table", name=name).locator("tbody tr")
    expect(rows("by kind").locator("td:first-child")).to_have_text(["widgets.example.com", "configmaps", "nodes"])
    expect(rows("by namespace").nth(0)).to_contain_text("shop")
    expect(rows("by namespace").nth(1)).to_contain_text("cluster-scoped")
    page.get_by_role("button", name="Show 4 more").click()
    expect(rows("by namespace")).to_have_count(14)
    expect(rows("Most-written keys").get_by_role("link")).to_have_text(["/registry/minions/busy"])
    call("kv/deleterange", key="/registry/", range_end="/registry0")


def test_a_million_keys_are_never_loaded_at_once(page):
    go(page, "Keys")
    received = []
    page.on("requestfinished", lambda request: received.append(request.response()))
    page.get_by_role("treeitem", name="many/").click()
    expect(page.get_by_role("treeitem", name="000/")).to_be_visible()
    page.get_by_role("treeitem", name="000/").click()
    expect(page.get_by_role("treeitem", name="000/")).to_contain_text("1,000")
    page.get_by_role("searchbox").fill(f"/many/{int(COUNT) // 1000 - 1:03}/99")
    expect(page.get_by_role("treeitem", name="995", exact=True)).to_be_visible()
    expect(page.get_by_role("treeitem")).to_have_count(10)
    answers = [response.json() for response in received if "/ui/v3/" in response.url]
    names = sum(len(answer.get("names", [])) + len(answer.get("kvs", [])) for answer in answers)
    assert 0 < names < 5_000, f"{names} names were loaded"


def test_a_link_opens_the_tree_at_its_key(page):
    directory = f"{int(COUNT) // 1000 - 1:03}"
    page.goto(f"{HOME}#/keys//many/{directory}/995")
    selected = page.get_by_role("treeitem", selected=True)
    expect(selected).to_have_text("995")
    expect(selected).to_be_in_viewport()
    assert page.get_by_role("treeitem").count() < 500, "the keys before it were loaded"
    page.get_by_role("treeitem", name="Show previous keys").last.click()
    expect(page.get_by_role("treeitem", name="000", exact=True)).to_be_visible()
    page.get_by_role("treeitem", name="many/").click()
    expect(page.get_by_role("treeitem", name=f"{directory}/")).to_have_count(0)


def test_plots_have_the_past_of_all_members(page):
    def samples():
        return [member.get("samples", []) for member in call("inspect/activity", samples=720)["members"]]

    while min(map(len, samples())) < 3:
        page.wait_for_timeout(500)
    page.reload()
    plot = page.get_by_role("figure").filter(has_text="Requests per second")
    expect(plot.get_by_role("listitem")).to_have_text([re.compile(rf"m{number} \d") for number in (1, 2, 3)])
    for line in plot.locator("path").all():
        assert len(re.findall("[ML]", line.get_attribute("d"))) >= 3
    page.get_by_role("button", name="1 hour").click()
    expect(plot.locator(".axis time").nth(4)).to_have_text(re.compile(r"^\d\d:\d[05]$"))
    expect(plot.locator(".scale span")).to_have_text([re.compile(r"\d/s"), re.compile(r"\d/s"), "0"])
    expect(plot.locator(".election").first).to_be_attached()


def test_a_member_has_a_page(page):
    member = next(one for one in call("inspect/members")["members"] if one["name"] == "m2")
    page.get_by_role("table", name="Members").get_by_role("link", name="m2").click()
    expect(page).to_have_url(f"{HOME}#/members/{int(member['id']):x}")
    for text in (f"{int(member['id']):x}", *member["client_urls"], *member["peer_urls"], "m2 started for the first time"):
        expect(page.get_by_role("main")).to_contain_text(text)
    expect(page.get_by_role("figure").first.get_by_role("listitem")).to_have_text([re.compile("m2")])
    expect(page.get_by_role("table", name="Events")).not_to_contain_text("m1 started")
    page.goto(HOME + "#/members/1")
    expect(page.get_by_role("heading", name="Member not found")).to_be_visible()


def test_a_value_is_edited_without_overwriting_others(page):
    put("/edit/me", '{"b": 12345678901234567890, "a": [1, 2]}')
    go(page, "Keys")
    open_key(page, "/edit/me")
    value = page.locator("pre.value")
    expect(value).to_contain_text("12345678901234567890")
    page.get_by_role("button", name="YAML").click()
    expect(value).to_have_text("b: 12345678901234567890\na:\n  - 1\n  - 2")
    page.get_by_role("button", name="Edit").click()
    put("/edit/me", '{"b": 1}')
    page.get_by_label("Value").fill('{"b": "not in the log"}')
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Not saved")
    page.get_by_role("button", name="Overwrite").click()
    expect(value).to_contain_text('"b": "not in the log"')
    assert read("/edit/me") == '{"b": "not in the log"}'


def test_an_older_version_and_a_deleted_key_are_restored(page):
    for size in (1, 2, 3):
        put("/old/key", json.dumps({"name": "x", "size": size}))
    go(page, "Keys")
    open_key(page, "/old/key")
    page.get_by_role("link", name="History").click()
    expect(page.locator(".versions span")).to_have_text(["size", "size", "created"])
    expect(page.locator(".removed")).to_contain_text('"size": 2')
    expect(page.locator(".added")).to_contain_text('"size": 3')
    page.get_by_role("list", name="Versions").get_by_role("button").nth(2).click()
    page.get_by_role("button", name="Restore this version").click()
    page.get_by_role("link", name="Value").click()
    expect(page.locator("pre.value")).to_contain_text('"size": 1')
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_text("This key does not exist.")).to_be_visible()
    page.get_by_role("list", name="Versions").get_by_role("button").nth(1).click()
    page.get_by_role("button", name="Restore this version").click()
    expect(page.get_by_text("This key does not exist.")).to_have_count(0)


def test_a_key_whose_lease_has_ended_is_not_restored(page):
    lease = call("lease/grant", TTL=600)["ID"]
    put("/old/leased", "1", lease=lease)
    go(page, "Keys")
    open_key(page, "/old/leased")
    page.get_by_role("link", name="History").click()
    call("lease/revoke", ID=lease)
    expect(page.get_by_text("This key does not exist.")).to_be_visible()
    versions = page.get_by_role("list", name="Versions").get_by_role("button")
    expect(versions).to_have_count(2)
    versions.nth(1).click()
    page.get_by_role("button", name="Restore this version").click()
    expect(page.get_by_text("nothing was written: the key's lease")).to_be_visible()
    assert read("/old/leased") is None


def test_a_lock_is_not_taken_from_its_holder(page):
    for holder in ("first", "second"):
        put("/old/leader", holder, lease=call("lease/grant", TTL=600)["ID"])
    go(page, "Keys")
    open_key(page, "/old/leader")
    page.get_by_role("link", name="History").click()
    page.get_by_role("list", name="Versions").get_by_role("button").nth(1).click()
    page.get_by_role("button", name="Restore this version").click()
    expect(page.get_by_text("may be a lock")).to_be_visible()
    assert read("/old/leader") == "second"


def field(number, content):
    """Encodes a field of protobuf, of less than 128 bytes."""
    content = content if isinstance(content, bytes) else content.encode()
    tag = number << 3 | 2
    return bytes([tag] if tag < 128 else [tag & 127 | 128, tag >> 7]) + bytes([len(content)]) + content


def protobuf(api_version, kind, name, content):
    """An object in the namespace shop, which helm manages."""
    metadata = field(1, name) + field(3, "shop") + field(17, field(1, "helm"))
    return b"k8s\0" + field(1, field(1, api_version) + field(2, kind)) + field(2, field(1, metadata) + content)


def deployment(name, replicas, image):
    template = field(2, field(2, field(1, "web") + field(2, image)))
    return protobuf("apps/v1", "Deployment", name, field(2, bytes([8, replicas]) + field(3, template)))


def json_object(kind, name, namespace="shop", **fields):
    metadata = {"name": name, "namespace": namespace}
    return json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata, **fields}, separators=(",", ":"))


def test_an_object_of_kubernetes_is_shown_as_yaml_and_compared_by_field(page):
    key = "/registry/deployments/shop/web"
    put(key, deployment("web", 3, "web:1"))
    revision = put(key, deployment("web", 0, "web:2"))["header"]["revision"]
    go(page, "Keys")
    open_key(page, key)
    value = page.locator("pre.value")
    expect(value).to_contain_text(f'resourceVersion: "{revision}"\nspec:\n  replicas: 0')
    expect(value).not_to_contain_text("managedFields")
    page.get_by_label("Show managedFields").check()
    expect(value).to_contain_text("- manager: helm")
    page.get_by_role("button", name="Hex").click()
    expect(value).to_contain_text("6b 38 73 00")
    page.get_by_role("link", name="History").click()
    expect(page.get_by_role("list", name="Versions")).to_contain_text("spec.replicas 3 → 0")
    expect(page.locator(".diff .name")).to_have_text(["spec.replicas", "spec.template.spec.containers[web].image"])
    expect(page.locator(".removed")).to_have_text(["-3", "-web:1"])
    expect(page.locator(".added")).to_have_text(["+0", "+web:2"])

    key = "/registry/configmaps/shop/files"
    for size in (1, 2):
        put(key, json_object("ConfigMap", "files", data={"a.ini": f"name = a\nsize = {size}\n"}))
    open_key(page, key)
    page.get_by_role("link", name="History").click()
    expect(page.locator(".added")).to_have_text("+size = 2")
    put(key, json_object("ConfigMap", "files", data={str(number): "x" for number in range(20_000)}))
    expect(page.get_by_text("The diff continues.")).to_be_visible()
    assert page.locator(".diff > span").count() < 3_000


def test_the_data_of_a_secret_is_hidden_until_it_is_asked_for(page):
    # "cHJpdmF0" begins the base64 of each password.
    as_json = lambda password: json_object("Secret", "db", data={"a": base64.b64encode(password).decode()})
    as_protobuf = lambda password: protobuf("v1", "Secret", "db", field(2, field(1, "a") + field(2, password)))
    as_cbor = lambda password: (b"\xd9\xd9\xf7\xa3\x4aapiVersion\x42v1\x44kind\x46Secret\x44data\xa1\x41a\xd6"
                                + bytes([0x40 + len(password)]) + password)
    go(page, "Keys")
    # Notes if the data is ever on the page, even for a moment.
    page.evaluate("""() => new MutationObserver(() => {
        window.wasShown ||= /cHJpdmF0|privat|70 72 69 76/.test(document.body.textContent);
    }).observe(document.body, { childList: true, characterData: true, subtree: true })""")
    value, versions = page.locator("pre.value"), page.get_by_role("list", name="Versions").get_by_role("button")
    for number, encode in enumerate((as_json, as_protobuf, as_cbor)):
        key = f"/registry/secrets/shop/db{number}"
        for content in (encode(b"private1"), "text", encode(b"private2"), encode(b"private3")):
            put(key, content)
        open_key(page, key)
        expect(page.locator("h2.key")).to_have_text(key)
        expect(value).to_contain_text("a: (hidden)")
        page.get_by_role("button", name="Hex").click()
        expect(page.get_by_text("The stored bytes are hidden")).to_be_visible()
        page.get_by_role("link", name="History").click()
        for at, text in enumerate(("(hidden, changed)", "a: (hidden)", "text", "+  a: (hidden)")):
            versions.nth(at).click()
            expect(value).to_contain_text(text)
        assert not page.evaluate("window.wasShown")
        page.get_by_label("Show Secret data").check()
        expect(value).to_contain_text("a: cHJpdmF0ZTE=")
        page.get_by_label("Show Secret data").uncheck()
        expect(value).to_contain_text("a: (hidden)")
        assert page.evaluate("[window.wasShown, window.wasShown = false][0]")


def test_an_encrypted_or_damaged_object_has_a_message_and_its_bytes(page):
    go(page, "Keys")
    for name, content, text in (
        ("encrypted", b"k8s:enc:aescbc:v1:key1:\xff", 'encrypted by provider "aescbc" with key "key1"'),
        ("damaged", deployment("web", 1, "web:1")[:-3], "malformed protobuf"),
        ("deep", '{"apiVersion":"v1","a":' + "[" * 5000, "nested more than 127 levels deep"),
    ):
        put(f"/registry/secrets/broken/{name}", content)
        open_key(page, f"/registry/secrets/broken/{name}")
        expect(page.locator(".notice")).to_contain_text(text)
        page.get_by_role("button", name="Hex").click()
        expect(page.locator("pre.value")).to_contain_text("000010")


def test_an_object_of_kubernetes_is_only_written_with_the_override(page):
    key = "/registry/configmaps/shop/guarded"
    first, second, third = (json_object("ConfigMap", "guarded", data={"a": text}) for text in "xyz")
    versions = page.get_by_role("list", name="Versions").get_by_role("button")

    def override(button, action, key=key):
        """The write is refused at first."""
        before = read(key)
        page.get_by_role("button", name=button).click()
        expect(page.get_by_role("dialog", name="This key is managed by Kubernetes")).to_contain_text("quoratectl recover")
        agree(page, "Cancel")
        assert read(key) == before
        page.get_by_role("button", name=button).click()
        agree(page, f"Bypass Kubernetes and {action}")

    put(key, first)
    put(key, second)
    go(page, "Keys")
    open_key(page, key)
    override("Edit", "edit")
    expect(page.get_by_label("Value")).to_have_value(second)
    page.get_by_label("Value").fill(third)
    page.get_by_role("button", name="Save").click()
    expect(page.locator("pre.value")).to_contain_text("a: z")
    page.get_by_role("link", name="History").click()
    expect(versions).to_have_count(3)
    versions.last.click()
    override("Restore this version", "restore")
    expect(versions).to_have_count(4)
    assert read(key) == first
    page.get_by_role("link", name="Value").click()
    override("Delete", "delete")
    expect(versions).to_have_count(5)
    versions.nth(2).click()
    override("Restore this version", "restore")
    expect(page.get_by_text("This key does not exist.")).to_have_count(0)
    assert read(key) == third

    for new, content in (("/registry/copy/of/object", first), (key + "2", "apiVersion: v1\nkind: ConfigMap\n")):
        page.get_by_role("link", name="New key").click()
        page.get_by_label("Key", exact=True).fill(new)
        page.get_by_label("Value").fill(content)
        override("Create", "create", new)
        expect(page.locator("h2.key")).to_have_text(new)
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill(first)
    override("Save", "edit", key + "2")
    expect(page.locator("pre.value")).to_contain_text("a: x")


def test_a_lease_with_objects_of_kubernetes_is_only_revoked_with_the_override(page):
    key, lease = "/registry/events/shop/pulled", call("lease/grant", TTL="600")["ID"]
    for number in range(60):
        put(f"/leased/{number}", "", lease=lease)
    put(key, json_object("Event", "pulled"), lease=lease)
    page.goto(HOME + f"#/leases/{int(lease):x}")
    page.get_by_role("button", name="Revoke").click()
    expect(page.get_by_role("dialog", name="This lease is managed by Kubernetes")).to_be_visible()
    agree(page, "Cancel")
    assert read(key)
    page.get_by_role("button", name="Revoke").click()
    agree(page, "Bypass Kubernetes and revoke")
    expect(page.get_by_text("This lease has expired or was revoked.")).to_be_visible()
    assert read(key) is None


def test_changes_are_listed_in_pages_and_link_to_their_version(page):
    for number in range(130):
        put("/listed/count", str(number))
    for second in range(3):
        spec = {"holderIdentity": "a", "renewTime": f"2026-01-01T00:00:0{second}.000000Z"}
        lease = json_object("Lease", "a", apiVersion="coordination.k8s.io/v1", metadata={"name": "a", "uid": "1"}, spec=spec)
        put("/listed/coordination.k8s.io/leases/a", lease)
    for replicas in (3, 0):
        put("/listed/web", deployment("web", replicas, "web:1"))
    go(page, "Changes")
    page.get_by_label("Prefix").fill("/listed/")
    show, rows = page.get_by_role("button", name="Search", exact=True), change_rows(page)
    show.click()
    expect(rows).to_have_count(5)
    expect(rows.nth(3)).to_contain_text("129 updates since revision")
    expect(page.get_by_text("Not listed: 2 writes that renewed a Kubernetes Lease")).to_be_visible()
    page.get_by_label("Include routine writes").check()
    expect(rows.first).to_contain_text("spec.replicas 3 → 0")
    expect(rows).to_have_count(100)
    page.get_by_role("button", name="Load more").click()
    expect(rows).to_have_count(135)
    expect(rows.last).to_contain_text("/listed/count")
    rows.first.get_by_role("button", expanded=False).click()
    expect(page.locator(".added")).to_have_text("+0")
    page.get_by_label("Until").fill("2001-01-01T00:00:01")
    show.click()
    expect(page.get_by_text("No changes found under /listed/ in this time range.")).to_be_visible()
    page.get_by_label("Until").fill("")
    show.click()
    rows.nth(94).get_by_role("link").click()
    expect(page.locator(".added")).to_have_text("+40")


def test_a_search_for_changes_pauses_after_its_calls_and_a_stale_member_is_named(page):
    starts = []

    def empty_page(route):
        if route.request.post_data_json["only_deletions"]:
            return route.fulfill(json={})
        starts.append(route.request.post_data_json.get("next_revision", 0))
        route.fulfill(json={"next_revision": len(starts), "is_stale": len(starts) > 50})

    page.route("**/v3/inspect/revisions", empty_page)
    go(page, "Changes")
    expect(page.get_by_text("No changes found so far.")).to_be_visible()
    notice = page.get_by_text("Recent writes may be missing")
    expect(notice).to_have_count(0)
    assert starts == list(range(50)), starts
    page.get_by_role("button", name="Load more").click()
    expect(notice).to_be_visible()
    expect(page.get_by_role("button", name="Load more")).to_be_enabled()
    assert starts == list(range(100)), starts
    page.route("**/v3/inspect/recover", lambda route: route.fulfill(json={"is_stale": True}))
    page.goto(HOME + "#/changes/recover/shop")
    expect(page.get_by_text("Nothing to recover")).to_be_visible()
    expect(notice).to_be_visible()


def test_the_manifests_of_deleted_objects_are_downloaded(page):
    objects = {
        "/registry/namespaces/gone": json_object("Namespace", "gone", metadata={"name": "gone"}),
        "/registry/configmaps/gone/a": json_object("ConfigMap", "a", "gone", data={"a": "kept"}),
        "/registry/secrets/gone/b": json_object("Secret", "b", "gone", data={"a": "cHJpdmF0"}),
    }
    for key, content in objects.items():
        put(key, content)
    go(page, "Keys")
    open_key(page, "/registry/configmaps/gone/a")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("link", name="View manifest").click()
    expect(page.get_by_text("1 object. Apply with")).to_be_visible()
    expect(page.get_by_role("dialog")).to_have_count(0)
    terminating = {"name": "gone", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    put("/registry/namespaces/gone", json_object("Namespace", "gone", metadata=terminating))
    for key in reversed(objects):
        call("kv/deleterange", key=key)
    go(page, "Changes")
    page.get_by_label("Prefix").fill("/registry/namespaces/gone")
    page.get_by_role("button", name="Search", exact=True).click()
    expect(change_rows(page)).to_have_count(3)
    page.get_by_role("link", name="Recover", exact=True).click()
    expect(page.get_by_role("list", name="Warnings")).to_contain_text("/registry/secrets/gone/b")
    for count in (2, 3):
        expect(page.get_by_text(f"{count} objects. Apply with")).to_be_visible()
        with page.expect_download() as download:
            page.get_by_role("button", name="Download manifests").click()
        text = download.value.path().read_text()
        assert "kind: Namespace" in text and "a: kept" in text and ("cHJpdmF0" in text) == (count == 3), text
        page.get_by_label("Include Secrets").check()
        page.get_by_role("button", name="Search", exact=True).click()


def test_each_deletion_links_to_its_own_manifest(page):
    key = "/registry/configmaps/twice/a"
    for text in ("FIRST", "SECOND"):
        put(key, json_object("ConfigMap", "a", "twice", data={"a": text}))
        call("kv/deleterange", key=key)
    for position, text in enumerate(("SECOND", "FIRST")):
        go(page, "Changes")
        page.get_by_label("Prefix").fill(key)
        page.get_by_role("button", name="Search", exact=True).click()
        expect(change_rows(page)).to_have_count(4)
        page.get_by_role("link", name="Recover", exact=True).nth(position).click()
        expect(page.locator("pre.value")).to_contain_text(text)
    page.get_by_label("Time").fill("2030-01-01T00:00:01")
    page.get_by_label("Revision").fill("2")
    page.get_by_role("button", name="Search", exact=True).click()
    expect(page.get_by_text("but not both")).to_be_visible()


def test_a_history_of_several_pages_begins_with_the_newest_version(page):
    for number in range(120):
        put("/paged", str(number))
    go(page, "Keys")
    page.evaluate("location.hash = '#/keys//paged?history'")
    versions = page.get_by_role("list", name="Versions").locator("button[aria-pressed]")
    expect(page.locator(".added")).to_have_text("+119")
    for count in (50, 100):
        expect(versions).to_have_count(count)
        versions.last.click()
        expect(page.locator(".removed")).to_contain_text(str(119 - count))
        page.get_by_role("button", name="Older versions").click()
    expect(versions).to_have_count(120)
    for number in range(120, 123):
        put("/paged", str(number))
    expect(versions).to_have_count(123)
    expect(page.locator(".added")).to_have_text("+20")


def test_a_value_of_any_shape_is_shown_quickly(page):
    deep, long = "[" * 5000 + "]" * 5000, json.dumps(list(range(100_000)))
    put("/shape/deep", deep)
    put("/shape/long", "[]")
    put("/shape/long", long)
    put("/shape/places", '{"semaphore":4000000000,"max":4000000000}')
    go(page, "Keys")
    open_key(page, "/shape/deep")
    expect(page.locator("pre.value")).to_have_text(deep)
    page.get_by_role("link", name="History").click()
    expect(page.locator(".added")).to_have_text("+" + deep)
    open_key(page, "/shape/long")
    expect(page.locator("pre.value")).to_contain_text("[0, 1, 2")
    assert len(page.locator("pre.value").text_content()) <= 100_000
    with page.expect_download() as download:
        page.get_by_role("button", name="Download value").click()
    assert download.value.path().read_text() == long
    page.get_by_role("link", name="History").click()
    expect(page.get_by_text("The diff continues.")).to_be_visible()
    group = REBOOT_LOCK.replace("semaphore", "groups/huge/semaphore")
    put(group, read("/shape/places"))
    go(page, "Reboot lock")
    expect(page.get_by_text("Showing 1000 of 4,000,000,000 slots.")).to_be_visible()
    call("kv/deleterange", key=group)


def test_an_edit_is_not_lost_by_leaving_the_page(page):
    put("/edit/leave", "old")
    go(page, "Keys")
    open_key(page, "/edit/leave")
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill("new")
    for leave in (lambda: go(page, "Clients"), page.go_back):
        leave()
        agree(page, "Cancel")
        expect(page.get_by_label("Value")).to_have_value("new")
    go(page, "Clients")
    agree(page, "Discard")
    expect(page.get_by_role("heading", name="Clients")).to_be_visible()
    assert read("/edit/leave") == "old"


def test_a_new_key_has_no_removed_lines(page):
    put("/old/new", "one\ntwo")
    go(page, "Keys")
    open_key(page, "/old/new")
    page.get_by_role("link", name="History").click()
    expect(page.locator(".added")).to_have_count(2)
    expect(page.locator(".removed")).to_have_count(0)


def test_a_refused_write_comes_before_everything_else(page):
    members = call("inspect/members")["members"]
    third = next(member["id"] for member in members if member["name"] == "m3")
    alarm = {"memberID": third, "alarm": "NOSPACE"}
    call("maintenance/alarm", action="ACTIVATE", **alarm)

    def fill_disk(route):
        """The alarm is real, but the disk is not full."""
        response = route.fetch()
        content = response.json()
        next(one for one in content["members"] if one["id"] == third)["status"]["is_disk_short"] = True
        route.fulfill(response=response, json=content)

    try:
        expect(page.get_by_role("heading", name="Writes are blocked: a client raised the NOSPACE alarm")).to_be_visible()
        page.route("**/ui/v3/inspect/members", fill_disk)
        expect(page.get_by_role("heading", name="Writes are blocked: m3 is out of disk space")).to_be_visible()
        problems = page.get_by_role("list", name="Needs attention").get_by_role("listitem")
        expect(problems.filter(has_text="NOSPACE alarm on m3")).to_have_count(1)
    finally:
        page.unroute_all(behavior="ignoreErrors")
        call("maintenance/alarm", action="DEACTIVATE", **alarm)
    expect(page.get_by_role("heading", name="All 3 members are up")).to_be_visible()


def test_a_new_setting_is_noticed_without_reloading(page):
    def forbid(route):
        response = route.fetch()
        route.fulfill(response=response, headers={**response.headers, "quorate-console": "read"})

    go(page, "Keys")
    expect(page.get_by_role("link", name="New key")).to_be_visible()
    page.route("**/ui/v3/**", forbid)
    expect(page.get_by_text("Read-only.")).to_be_visible()
    expect(page.get_by_role("link", name="New key")).to_have_count(0)
    page.unroute_all(behavior="ignoreErrors")
    expect(page.get_by_role("link", name="New key")).to_be_visible()


def test_browsers_find_the_console_at_the_root(page):
    page.goto(URLS[0])
    expect(page).to_have_url(re.compile("^" + re.escape(HOME)))
    try:
        urllib.request.urlopen(URLS[0])
        raise AssertionError("a client that is no browser was redirected")
    except urllib.error.HTTPError as error:
        assert error.code == 404, error


def agree(page, button):
    """Answers the question of a dialog, and waits for the result."""
    page.get_by_role("dialog").get_by_role("button", name=button).click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_leases_locks_and_machines_are_managed(page):
    go(page, "Keys")
    page.get_by_role("link", name="New key").click()
    page.get_by_label("Key", exact=True).fill("/short/lived")
    page.get_by_label("Value").fill("x")
    page.get_by_label("Expires").select_option("after a TTL")
    page.get_by_role("button", name="Create").click()
    page.locator(".facts").get_by_role("link", name="lease").click()
    expect(page.get_by_role("row").last).to_contain_text("/short/lived")
    page.get_by_role("button", name="Revoke").click()
    agree(page, "Revoke")
    expect(page.get_by_text("This lease has expired or was revoked.")).to_be_visible()
    assert read("/short/lived") is None
    go(page, "Locks")
    page.get_by_role("row", name="/locks/deploy").get_by_role("button", name="Release").click()
    agree(page, "Release")
    expect(page.get_by_role("row", name="/locks/deploy")).to_have_count(0)
    go(page, "Reboot lock")
    page.get_by_label("Max concurrent reboots").fill("3")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("listitem")).to_have_text([re.compile("m7"), "free", "free"])
    page.get_by_role("button", name="Release").click()
    agree(page, "Release slot")
    expect(page.get_by_role("listitem")).to_have_text(["free"] * 3)
    assert json.loads(read(REBOOT_LOCK)) == {"semaphore": 3, "max": 3, "holders": None, "since": {}}


def test_a_connection_to_another_member_is_closed(page):
    watcher = http.client.HTTPConnection(URLS[1].removeprefix("http://"))
    watcher.request("POST", "/v3/watch", json.dumps({"create_request": {"key": "YQ=="}}))
    events = watcher.getresponse()
    assert b"created" in events.readline()
    go(page, "Clients")
    address = "%s:%s" % watcher.sock.getsockname()
    expect(page.get_by_role("table", name="Watches")).to_contain_text(address)
    page.get_by_role("button", name="127.0.0.1").click()
    page.get_by_role("table", name="Connections of").get_by_role("row", name=address).get_by_role("button", name="Close").click()
    agree(page, "Close connection")
    try:
        assert events.readline() == b""
    except (ConnectionError, http.client.IncompleteRead):
        pass


def test_users_and_roles_are_managed(page):
    go(page, "Users")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add role").click()
    dialog.get_by_label("Name").fill("writer")
    agree(page, "Add role")
    page.get_by_role("row", name="writer").get_by_role("button", name="Add permission").click()
    dialog.get_by_label("Access").select_option("read and write")
    dialog.get_by_label("Prefix or key").fill("/app/")
    agree(page, "Add permission")
    expect(page.get_by_role("row", name="writer")).to_contain_text("read and write: prefix /app/")
    page.get_by_role("button", name="Add user").click()
    dialog.get_by_label("Name").fill("bob")
    dialog.get_by_label("Password").fill("secret")
    agree(page, "Add user")
    page.get_by_role("row", name="bob").get_by_role("button", name="Grant role").click()
    dialog.get_by_label("Role").select_option("writer")
    agree(page, "Grant role")
    page.get_by_role("button", name="Remove role writer").click()
    agree(page, "Remove")
    expect(page.get_by_role("row", name="bob")).not_to_contain_text("writer")
    page.get_by_role("row", name="bob").get_by_role("button", name="Delete").click()
    agree(page, "Delete")
    expect(page.get_by_role("row", name="bob")).to_have_count(0)


def test_hostile_text_is_shown_and_never_run(page):
    script = "<img src=x onerror=\"document.title='run'\"><script>document.title='run'</script>"
    key = f"/hostile/{script}"
    put(key, script)
    deleted = f"/registry/configmaps/hostile/{script.replace('/', '')}"
    put(deleted, json_object("ConfigMap", "a"))
    call("kv/deleterange", key=deleted)
    put("/hostile/\u202egnp.exe", '{"\u202ea": "\\u0000</pre>"}')
    lease = call("lease/grant", TTL="600")["ID"]
    put(f"{key}/{int(lease):x}", script, lease=lease)
    put(REBOOT_LOCK,
        json.dumps({"semaphore": 0, "max": 1, "holders": [script], "since": {}}))
    go(page, "Keys")
    open_key(page, key)
    expect(page.locator("pre.value")).to_have_text(script)
    open_key(page, "/hostile/\u202egnp.exe")
    expect(page.locator("h2.key")).to_have_text("/hostile/\\u{202e}gnp.exe")
    for name in PAGES:
        go(page, name)
        page.wait_for_load_state("networkidle") if name != "Overview" else None
        assert page.locator("img, main script").count() == 0, name
        assert "run" not in page.title(), name
    page.goto(HOME + "#/changes/?deletions")
    expect(page.locator(".incidents")).to_contain_text("onerror")
    assert page.locator("img, main script").count() == 0


def test_the_keyboard_is_enough(page):
    page.keyboard.press("/")
    expect(page.get_by_role("searchbox")).to_be_focused()
    page.keyboard.type("/app/")
    expect(page.get_by_role("treeitem", name="config")).to_be_visible()
    page.keyboard.press("Tab")
    expect(page.get_by_role("treeitem", name="config")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.locator("pre.value")).to_contain_text('"port": 80')
    page.get_by_role("button", name="Delete").focus()
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(page.locator("pre.value")).to_contain_text('"port": 80')


def test_everything_fits_on_a_phone(page):
    page.set_viewport_size({"width": 360, "height": 740})
    for name in PAGES:
        page.get_by_role("button", name="Menu").click()
        go(page, name)
        expect(page.get_by_role("heading", level=1).first).to_be_visible()
        width = page.evaluate("document.documentElement.scrollWidth")
        assert width <= 360, f"{name} is {width} pixels wide"


def test_a_snapshot_is_downloaded(page):
    go(page, "Backup")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download snapshot").click()
    path = download.value.path()
    assert path.stat().st_size > 1_000_000, path.stat().st_size


def log_in(page, name):
    page.get_by_label("Username", exact=True).fill(name)
    page.get_by_label("Password").fill(f"{name}'s")
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("button", name="Sign in")).to_have_count(0)


@contextlib.contextmanager
def authentication():
    """Enables authentication for a while, and returns a token of root."""
    call("auth/enable")
    try:
        yield call("auth/authenticate", name="root", password="root's")["token"]
    finally:
        call("auth/disable", token=call("auth/authenticate", name="root", password="root's")["token"])


def test_an_edit_survives_the_end_of_the_login(page):
    with authentication() as root:
        permission = {"permType": "READWRITE", "key": base64.b64encode(b"/app/mine").decode()}
        call("auth/role/grant", token=root, name="reader", perm=permission)
        put("/app/mine", "old", token=root)
        page.reload()
        log_in(page, "alice")
        go(page, "Keys")
        open_key(page, "/app/mine")
        page.get_by_role("button", name="Edit").click()
        page.get_by_label("Value").fill("new")
        # This ends her logins, as a restart of the member does.
        call("auth/user/changepw", token=root, name="alice", password="alice's")
        expect(page.get_by_role("dialog", name="Session expired")).to_be_visible()
        page.get_by_label("Password").fill("alice's")
        page.get_by_role("button", name="Sign in").click()
        expect(page.get_by_label("Value")).to_have_value("new")
        page.get_by_role("button", name="Save").click()
        expect(page.locator("pre.value")).to_have_text("new")


def test_a_reload_keeps_the_login_until_it_ends(page):
    with authentication() as root:
        page.reload()
        log_in(page, "alice")
        page.reload()
        expect(page.get_by_role("main")).to_contain_text("with the root role")
        expect(page.get_by_role("banner")).to_contain_text("alice")
        call("auth/user/changepw", token=root, name="alice", password="alice's")
        page.reload()
        expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
        assert page.evaluate("sessionStorage.length") == 0


def test_a_connection_has_its_latest_user(page):
    with authentication() as root:
        client = http.client.HTTPConnection(URLS[0].removeprefix("http://"))
        alice = call("auth/authenticate", name="alice", password="alice's")["token"]
        page.reload()
        log_in(page, "root")
        go(page, "Clients")
        for token, name in ((alice, "alice"), (root, "root")):
            client.request("POST", "/v3/kv/range", '{"key":"L2FwcC9jb25maWc="}', {"Authorization": token})
            assert client.getresponse().read()
            page.get_by_role("row", name=f"127.0.0.1 {name}").get_by_role("button", expanded=False).click()
            connections = page.get_by_role("table", name=f"Connections of 127.0.0.1 {name}")
            expect(connections).to_contain_text("%s:%s" % client.sock.getsockname())


def test_a_user_sees_only_what_it_may(page):
    call("auth/enable")
    try:
        page.get_by_label("Username").fill("alice")
        page.get_by_label("Password").fill("wrong")
        page.get_by_role("button", name="Sign in").click()
        expect(page.locator("form").get_by_role("alert")).to_contain_text("authentication failed")
        page.get_by_label("Password").fill("alice's")
        page.get_by_role("button", name="Sign in").click()
        offered = page.get_by_role("navigation", name="Pages").get_by_role("link")
        expect(page.get_by_role("main")).to_contain_text("with the root role")
        expect(offered.filter(has_text=re.compile("Events|Growth|Clients|Reboot lock|Users|Backup"))).to_have_count(0)
        expect(page.get_by_role("table", name="Members")).to_contain_text(URLS[1])
        expect(page.get_by_role("main")).not_to_contain_text("unknown")
        page.goto(HOME + "#/users")
        expect(page.locator(".failure")).to_contain_text("permission denied")
        permission = {"key": base64.b64encode(b"/coreos.com/").decode(), "range_end": base64.b64encode(b"/coreos.com0").decode()}
        root = call("auth/authenticate", name="root", password="root's")["token"]
        call("auth/role/grant", token=root, name="reader", perm=permission)
        page.reload()
        expect(offered.filter(has_text=re.compile("Growth|Reboot lock"))).to_have_text(["Reboot lock"])
        go(page, "Keys")
        page.get_by_role("treeitem", name="/app/").click()
        page.get_by_role("treeitem", name="config").click()
        expect(page.locator("pre.value")).to_contain_text('"port": 80')
        page.get_by_role("button", name="Edit").click()
        page.get_by_role("button", name="Save").click()
        expect(page.locator("form .failure")).to_contain_text("permission denied")
        stored = "document.cookie + JSON.stringify(sessionStorage) + JSON.stringify(localStorage)"
        assert "token" in page.evaluate(stored) and "alice's" not in page.evaluate(stored)
        page.get_by_role("button", name="Sign out").click()
        expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
        assert "token" not in page.evaluate(stored), page.evaluate(stored)
        heights = page.locator("main.login label").evaluate_all("all => all.map((one) => one.offsetHeight)")
        assert max(heights) < 100, f"the form is stretched: {heights}"
    finally:
        token = call("auth/authenticate", name="root", password="root's")["token"]
        call("auth/disable", token=token)


def test_the_leader_is_lost(page):
    status = {url: call("maintenance/status", url=url) for url in URLS}
    leader = next(url for url in URLS if status[url]["leader"] == status[url]["header"]["member_id"])
    other = next(url for url in URLS if url != leader)
    page.goto(other + "/ui/")
    expect(page.get_by_role("heading", name="All 3 members are up")).to_be_visible()
    leader_page = page.context.new_page()
    leader_page.goto(leader + "/ui/")
    expect(leader_page.get_by_role("heading", name="All 3 members are up")).to_be_visible()
    os.kill(PIDS[leader], signal.SIGKILL)
    expect(page.get_by_role("heading", name="2 of 3 members are up")).to_be_visible()
    expect(page.locator(".role.leader")).to_be_visible()
    expect(page.get_by_role("list", name="Needs attention")).to_contain_text("is not responding")
    expect(leader_page.get_by_role("alert")).to_contain_text("is not responding")
    expect(leader_page.get_by_role("heading", name="No connection to")).to_be_visible()
    leader_page.get_by_role("alert").get_by_role("link").first.click()
    expect(leader_page.get_by_role("heading", name="2 of 3 members are up")).to_be_visible()
    go(page, "Events")
    events = page.get_by_role("table", name="Events")
    expect(page.get_by_role("main")).to_contain_text("did not respond")
    expect(events).to_contain_text("became unreachable")
    term = call("maintenance/status", url=other)["raftTerm"]
    page.get_by_role("button", name="Elections").click()
    expect(events.get_by_role("row", name=f"became the leader in term {term}")).to_have_count(1)
    expect(events).not_to_contain_text("became unreachable")


def run(browser, test):
    """Runs a test. Errors in the page, and what the Content-Security-Policy blocked, are failures, too."""
    context = browser.new_context(viewport={"width": 1280, "height": 800})
    page = context.new_page()
    page.set_default_timeout(LIMIT_MS)
    errors = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda message: re.search("Content.Security|Trusted", message.text) and errors.append(message.text))
    page.goto(HOME)
    try:
        expect(page.get_by_role("main")).to_be_visible()
        test(page)
        assert not errors, errors
    except Exception:
        page.screenshot(path=f"{SCREENSHOTS}/{test.__name__}.png")
        raise
    context.close()
    print(test.__name__.removeprefix("test_").replace("_", " "), flush=True)


def main(functions):
    expect.set_options(timeout=LIMIT_MS)
    tests = [test for name, test in functions.items() if name.startswith("test_")]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        for test in tests:
            run(browser, test)
        print(f"{len(tests)} tests in Chromium {browser.version} with {int(COUNT):,} keys")


if __name__ == "__main__":
    main(globals())
