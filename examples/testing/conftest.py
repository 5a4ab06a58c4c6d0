"""A pytest fixture that gives each test an empty etcd. Copy this file next to your tests.

It needs `quorate` in PATH, and works with any client library.
"""

import subprocess

import pytest


@pytest.fixture
def etcd_url():
    """The URL of a new server, such as http://127.0.0.1:41237."""
    with subprocess.Popen(["quorate", "test-server"], stdout=subprocess.PIPE, text=True) as server:
        try:
            url = server.stdout.readline().strip()
            if not url:
                pytest.fail("quorate test-server did not start: see its error in the captured stderr")
            yield url
        finally:
            server.terminate()
