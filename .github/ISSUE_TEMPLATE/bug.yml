name: Bug
description: Quorate does something wrong.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >
        Report vulnerabilities in private, as SECURITY.md describes. Remove passwords, tokens and
        private keys from everything that you paste.
  - type: textarea
    id: steps
    attributes:
      label: What did you do?
      description: The commands or requests, so that we can repeat them.
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: What happened, and what did you expect?
      description: Include the exact text of the error.
    validations:
      required: true
  - type: textarea
    id: version
    attributes:
      label: Version and settings
      description: The output of `quorate --version`, the number of members, and their flags.
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: The output of `quoratectl doctor`, and the members' logs around the time.
