name: Bug report
description: Something in kvcluster doesn't work as the manual says. For a vulnerability, follow SECURITY.md instead.
labels: [bug]
body:
  - type: textarea
    id: what
    attributes:
      label: What happened, and what did you expect?
      description: Include the commands or the manifest, and the exact error.
    validations:
      required: true
  - type: input
    id: versions
    attributes:
      label: Versions and platform
      placeholder: kvcluster's version; Kubernetes 1.34 on EKS, or Python 3.13 on Debian 13
    validations:
      required: true
  - type: textarea
    id: report
    attributes:
      label: Support bundle or logs
      description: >-
        On Kubernetes, run `kubectl kv report NAME --file report.tar.gz`, and attach the file. It has no Secrets, keys or
        values, but it has names, addresses and logs, so look into it first. Elsewhere, attach the members' logs and the
        output of `kvctl status`.
