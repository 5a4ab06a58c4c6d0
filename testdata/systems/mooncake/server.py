"""A client of Mooncake Store, controlled over XML-RPC. Usage: server.py HOST:PORT;... PORT SEGMENT_BYTES"""

import os
import sys
from xmlrpc.server import SimpleXMLRPCServer

from mooncake.store import MooncakeDistributedStore

etcd, port, segment_bytes = f"etcd://{sys.argv[1]}", int(sys.argv[2]), int(sys.argv[3])
# By default, it needs an address that is not on loopback.
os.environ["MC_TCP_BIND_ADDRESS"] = "127.0.0.1"
store = MooncakeDistributedStore()
assert store.setup(f"127.0.0.1:{port + 1000}", etcd, segment_bytes, 16 << 20, "tcp", "", etcd) == 0
server = SimpleXMLRPCServer(("127.0.0.1", port), allow_none=True)


@server.register_function
def put(number):
    assert store.put(f"key-{number}", str(number).encode()) == 0


@server.register_function
def get(number):
    return store.get(f"key-{number}").decode()


server.serve_forever()
