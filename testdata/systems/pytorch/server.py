"""Runs the rendezvous of jobs with two nodes, controlled over XML-RPC. Starting torchrun for each would take too long."""

from concurrent.futures import ThreadPoolExecutor
from xmlrpc.server import SimpleXMLRPCServer

from torch.distributed.elastic.rendezvous import RendezvousParameters
from torch.distributed.elastic.rendezvous.registry import get_rendezvous_handler

server = SimpleXMLRPCServer(("127.0.0.1", 8000), allow_none=True)


def new_node(backend, host, run_id):
    parameters = RendezvousParameters(backend, host, run_id, 2, 2, local_addr="127.0.0.1", timeout=20, join_timeout=20)
    return get_rendezvous_handler(parameters)


def join(node):
    """Returns the node's rank, after it has exchanged a value with the other node."""
    info = node.next_rendezvous()
    info.store.set(f"rank-{info.rank}", str(info.rank))
    assert info.store.get(f"rank-{1 - info.rank}").decode() == str(1 - info.rank)
    return info.rank


@server.register_function
def run_job(backend, host, run_id):
    nodes = [new_node(backend, host, run_id) for _ in range(2)]
    with ThreadPoolExecutor() as threads:
        assert sorted(threads.map(join, nodes)) == [0, 1]
    for node in nodes:
        assert node.shutdown()


@server.register_function
def is_closed(backend, host, run_id):
    """Whether a new node sees that the job has ended."""
    return new_node(backend, host, run_id).is_closed()


server.serve_forever()
