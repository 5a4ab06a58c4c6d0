name: Difference from etcd
description: A client or a system works with etcd, but not with Quorate.
labels: [compatibility]
body:
  - type: markdown
    attributes:
      value: >
        docs/compat.md lists the differences that are intended.
  - type: textarea
    id: client
    attributes:
      label: Which client or system?
      description: Its name and version, and the versions of etcd and Quorate.
    validations:
      required: true
  - type: textarea
    id: request
    attributes:
      label: The request
      description: The smallest command or program that shows the difference.
    validations:
      required: true
  - type: textarea
    id: responses
    attributes:
      label: The responses
      description: What etcd returns, and what Quorate returns.
    validations:
      required: true
