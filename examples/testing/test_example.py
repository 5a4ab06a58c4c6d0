"""Tests that use the fixture in conftest.py.

    pip install pytest==9.0.3 etcd3gw==2.8.0
    pytest
"""

from urllib.parse import urlsplit

import etcd3gw
import pytest


@pytest.fixture
def etcd(etcd_url):
    url = urlsplit(etcd_url)
    return etcd3gw.client(url.hostname, url.port)


@pytest.mark.parametrize("owner", ["alice", "bob"])
def test_each_test_starts_empty(etcd, owner):
    assert etcd.create("/owner", owner)
    assert not etcd.create("/owner", "somebody else")
    assert etcd.get("/owner") == [owner.encode()]


def test_a_key_is_deleted_with_its_lease(etcd):
    lease = etcd.lease(ttl=60)
    etcd.put("/services/web", "10.0.0.1", lease=lease)
    assert etcd.get("/services/web") == [b"10.0.0.1"]
    lease.revoke()
    assert etcd.get("/services/web") == []
