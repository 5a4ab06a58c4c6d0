#!/usr/bin/env bash
# etcd3 0.12.0 (PyPI, the usual v3 client for Python): `pip install etcd3`, then `import etcd3`.
# Expected: the import works with the versions that pip chooses.
# Actual: it fails with TypeError. etcd3's generated code does not work with protobuf 4 and later,
# although its requirements allow them; protobuf 3.20.3 works.
source "$(dirname "$0")/etcd.bash"

python3 -m venv "$folder/venv"
pip() { "$folder/venv/bin/pip" install -q --disable-pip-version-check "$@"; }
import() { "$folder/venv/bin/python" -c 'try:
    import etcd3
    print("works")
except Exception as error:
    print(type(error).__name__)'; }
pip etcd3==0.12.0 protobuf==6.33.0
expect 'with protobuf 6.33.0' TypeError "$(import)"
pip protobuf==3.20.3
expect 'with protobuf 3.20.3' works "$(import)"
