"""Runs a Python program whose transactions are executed, but every other response is lost.

Usage: lose_responses.py PROGRAM [ARGUMENT...]
"""

import itertools
import runpy
import sys

import requests

post, is_lost = requests.Session.post, itertools.cycle([True, False])


def lossy_post(session, url, *args, **kwargs):
    response = post(session, url, *args, **kwargs)
    if url.endswith("/kv/txn") and next(is_lost):
        raise requests.ConnectionError("the response was lost")
    return response


requests.Session.post = lossy_post
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
