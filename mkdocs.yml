# `make docs` copies the documents to build/docs, where their links to each other stay valid.
site_name: kvcluster
site_description: A consistent, replicated key-value store for Kubernetes that speaks etcd's v3 API
docs_dir: build/docs
site_dir: build/site
use_directory_urls: false # so that the pages also open from the disk

theme:
  name: material
  font: false # loads nothing from other servers
  icon:
    logo: material/database
  features: [navigation.tabs, navigation.sections, navigation.top, content.code.copy]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light}

hooks: [docs/tools/site_hooks.py]

plugins:
  - search
  - offline
  - mkdocstrings:
      handlers:
        python:
          paths: [node]
          options:
            show_root_toc_entry: false
            show_source: false
            show_bases: false
            show_if_no_docstring: true
            inherited_members: true
            separate_signature: true
            show_signature_annotations: true
            line_length: 80
            docstring_section_style: list
            docstring_options: {warnings: false}

extra:
  # Browsers start no search worker from the disk. Without our copy of this shim, pages would fetch it from a CDN.
  polyfills: [docs/tools/vendor/iframe-worker.js]

extra_css: [docs/site.css]

markdown_extensions:
  - toc: {permalink: true}
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

exclude_docs: |
  requirements.txt
  /docs/tools/*
  !/docs/tools/vendor/
  !/.ci/

# Pages for contributors, which CONTRIBUTING.md links to.
not_in_nav: |
  /.ci/
  /node/
  /operator/
  /tests/

nav:
  - Start:
      - README.md
      - docs/why.md
      - docs/guides/install.md
      - docs/tutorial-kubernetes.md
      - docs/tutorial.md
      - docs/concepts.md
      - docs/glossary.md
  - Build:
      - docs/guides/applications.md
      - docs/guides/recipes.md
      - docs/guides/languages.md
      - docs/guides/patroni-coredns.md
      - docs/guides/failures.md
      - docs/guides/local-cluster.md
      - docs/guides/console.md
      - docs/guides/files.md
      - docs/guides/history.md
  - Deploy:
      - docs/guides/production.md
      - docs/guides/tls.md
      - docs/guides/users.md
      - docs/guides/network.md
      - docs/guides/clouds.md
      - docs/guides/chart-for-a-cluster.md
      - docs/guides/gitops.md
      - docs/guides/docker.md
      - docs/guides/run-members.md
      - docs/guides/kubeadm.md
  - Operate:
      - docs/guides/routine.md
      - docs/guides/kubectl-kv.md
      - docs/guides/backup.md
      - docs/guides/restore.md
      - docs/guides/standby.md
      - docs/guides/upgrade.md
      - docs/guides/monitor.md
      - docs/guides/load-and-quotas.md
      - docs/guides/readers.md
      - docs/guides/runbook.md
  - From etcd:
      - docs/differences.md
      - docs/guides/migrate.md
  - Trust:
      - docs/architecture.md
      - docs/testing.md
      - docs/benchmarks.md
      - docs/limits.md
      - docs/security.md
      - Report a vulnerability: SECURITY.md
  - Reference:
      - kvctl: docs/reference/kvctl.md
      - Python API: docs/reference/python.md
      - Custom resources: docs/reference/resources.md
      - Conditions and reasons: docs/reference/conditions.md
      - Labels and annotations: docs/reference/labels.md
      - Flags of kvnode: docs/reference/kvnode-flags.md
      - Metrics: docs/reference/metrics.md
      - docs/reference/exit-codes.md
      - docs/reference/images.md
      - docs/reference/certificates.md
      - docs/reference/permissions.md
      - docs/reference/access.md
      - docs/reference/load-and-quotas.md
      - docs/reference/sick-members.md
      - docs/reference/storage-changes.md
      - docs/reference/backup-archive.md
      - docs/reference/history.md
      - docs/reference/key-files.md
      - docs/reference/audit-log-and-json.md
      - docs/reference/compatibility.md
      - CHANGELOG.md
      - docs/reference/older-releases.md
      - CONTRIBUTING.md
