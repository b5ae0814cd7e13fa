# The programs that `make release` and tests/project/distribution take from conda-forge.
channels: [conda-forge]
dependencies:
  - actionlint=1.7
  - docker-compose=5
  - kubernetes-helm=4
  - oras=1.2
  - shellcheck # actionlint checks the workflows' scripts with it
  - syft=1
