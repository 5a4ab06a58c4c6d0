"""Uses the Backup page while its object store refuses connections, denies access, or hangs.

The arguments are those of browser.py, for one member. This script serves its bucket at AWS_ENDPOINT.
"""

import http.server
import os
import re
import threading
import time
import urllib.parse

from browser import SCREENSHOTS, go, main, put
from playwright.sync_api import expect

# Longer than the member's timeouts for a silent store.
HANG_LIMIT_MS = 90_000


class Bucket:
    """As much of S3 as a backup needs."""

    def __init__(self):
        self.server = None
        self.objects = {}
        self.refuses = False
        self.responds = threading.Event()
        self.responds.set()

    def start(self):
        port = urllib.parse.urlsplit(os.environ["AWS_ENDPOINT"]).port
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def stop(self):
        self.server.shutdown()
        self.server.server_close()

    def listing(self, query):
        prefix = query.get("prefix", "")
        entries = {}
        for name, content in sorted(self.objects.copy().items()):
            if not name.startswith(prefix):
                continue
            folder, slash, _ = name.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                entries[folder] = f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
            elif name > query.get("start-after", ""):
                entries[name] = (f"<Contents><Key>{name}</Key><Size>{len(content)}</Size>"
                                 "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
        return f"<ListBucketResult>{''.join(sorted(entries.values()))}</ListBucketResult>".encode()

    def execute(self, method, target, body):
        """Returns the status and the body of the response."""
        self.responds.wait()
        if self.refuses:
            return 403, b"<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
        url = urllib.parse.urlsplit(target)
        name = url.path.removeprefix("/bucket/")
        query = dict(urllib.parse.parse_qsl(url.query))
        if method == "PUT":
            self.objects[name] = body
            return 200, b""
        if "list-type" in query:
            return 200, self.listing(query)
        return (200, self.objects[name]) if name in self.objects else (404, b"")


class Handler(http.server.BaseHTTPRequestHandler):
    def respond(self):
        request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, body = BUCKET.execute(self.command, self.path, request)
        self.send_response(status)
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = respond

    def log_message(self, *_):
        pass


BUCKET = Bucket()


def wait_for_member():
    """A new member creates its cluster only once it has seen that the bucket is empty."""
    for _ in range(600):
        try:
            return put("key", "value")
        except OSError:
            time.sleep(0.1)
    raise AssertionError("the member has not started")


def expect_working(page):
    revision = put("key", "value")["header"]["revision"]
    content = page.get_by_role("main")
    expect(content).to_contain_text(re.compile(f"is backing up to s3://.* up to revision {revision}"), timeout=HANG_LIMIT_MS)
    expect(content).to_contain_text("You can restore to any revision")
    expect(content).not_to_contain_text(re.compile("failing|next full copy"))
    expect(page.locator(".failure")).to_have_count(0)


def expect_failing(page, name, cause, listing_error):
    put("key", "value")
    expect(page.get_by_role("list", name="Needs attention")).to_contain_text(cause, timeout=HANG_LIMIT_MS)
    expect(page.locator(".failure")).to_contain_text(listing_error, timeout=HANG_LIMIT_MS)
    content = page.get_by_role("main")
    expect(content).to_contain_text("(not encrypted) is failing.")
    expect(content).not_to_contain_text(re.compile("is backing up|writes are backed up|You can restore"))
    # The store is at fault, not the member.
    expect(page.locator("body")).not_to_contain_text(re.compile("not respond"))
    page.screenshot(path=f"{SCREENSHOTS}/{name}.png")


def test_a_store_that_refuses_connections_is_reported_until_it_is_back(page):
    go(page, "Backup")
    expect_working(page)
    BUCKET.stop()
    expect_failing(page, "down", "is failing on", re.compile("refused|error sending request"))
    BUCKET.start()
    expect_working(page)


def test_a_store_that_denies_access_is_reported_until_it_allows_it(page):
    go(page, "Backup")
    expect_working(page)
    BUCKET.refuses = True
    expect_failing(page, "denied", re.compile("403|Denied"), re.compile("403|Denied"))
    BUCKET.refuses = False
    expect_working(page)


def test_a_store_that_hangs_is_reported_and_blocks_no_snapshot(page):
    go(page, "Backup")
    expect_working(page)
    BUCKET.responds.clear()
    expect_failing(page, "hung", "slow or silent", "was not listed within")
    with page.expect_download():
        page.get_by_role("button", name="Download snapshot").click()
    BUCKET.responds.set()
    expect_working(page)


if __name__ == "__main__":
    BUCKET.start()
    wait_for_member()
    main(globals())
