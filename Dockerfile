# Three images from one file:
#   docker build --target etcd -t kvcluster-etcd .
#   docker build --target node -t kvcluster-node .
#   docker build --target operator -t kvcluster-operator .
# BASE_IMAGE can be any Debian image with Python 3.11 or later, venv and pip. BUILD_IMAGE needs
# the same Debian and Python, its headers, and a C compiler. Without a compiler, members are slower.
ARG BASE_IMAGE=python:3.13-slim-trixie
ARG BUILD_IMAGE=python:3.13-trixie
# With 0, the C compiler needs half the time, and members are slower. With CC=none, nothing is compiled.
ARG MYPYC_OPT_LEVEL=2

# This stage sees only the member's sources, so that other edits don't compile it again.
FROM ${BUILD_IMAGE} AS compiler
COPY pyproject.toml /
RUN python3 -m venv --without-pip /tools && python3 -m pip --python /tools/bin/python install \
      $(python3 -c 'import tomllib; print(*tomllib.load(open("/pyproject.toml", "rb"))["build-system"]["requires"])')
ARG MYPYC_OPT_LEVEL
ARG CC
COPY setup.py /build/
COPY node/kvnode /build/node/kvnode
# Tests mount the result of `make compiled` at /prebuilt. setup.py ignores it unless it fits.
RUN cd /build && mkdir -p build/compiled /prebuilt && cp -r /prebuilt/. build/compiled \
 && /tools/bin/python setup.py -q compile && mv build/compiled / && rm -rf build

# The locks name a fork of plyvel, which has wheels with a LevelDB of its own. This stage builds the original against
# Debian's LevelDB, and the images take that instead. Without a compiler, they keep the fork.
FROM ${BUILD_IMAGE} AS plyvel
COPY node/requirements.txt /
RUN mkdir /plyvel && command -v cc || exit 0; \
    apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends g++ libleveldb-dev \
 && sed -n '/^plyvel==/,/[^\\]$/{s/;.*/\\/;p}' /requirements.txt > /plyvel.txt \
 && python3 -m pip wheel --no-cache-dir --no-binary=plyvel --require-hashes --wheel-dir /plyvel -r /plyvel.txt

# Install the dependencies before copying the sources, so that a change of the sources doesn't
# install them again. `make lock` has written their versions and hashes.
FROM ${BUILD_IMAGE} AS node-build
RUN python3 -m venv --without-pip /opt/kvcluster
COPY node/requirements.txt /build/node.txt
COPY --from=plyvel /plyvel /plyvel
RUN pip='python3 -m pip --python /opt/kvcluster/bin/python' \
 && if [ -n "$(ls /plyvel)" ]; then sed -i '/^plyvel/,/[^\\]$/d' /build/node.txt && $pip install /plyvel/*.whl; fi \
 && $pip install --no-deps --only-binary=:all: --require-hashes -r /build/node.txt
ARG MYPYC_OPT_LEVEL
ARG CC
COPY --from=compiler /compiled /build/build/compiled
COPY . /build/
RUN python3 -m pip wheel --no-deps --wheel-dir /wheels /build \
 && python3 -m pip --python /opt/kvcluster/bin/python install --no-deps /wheels/*.whl \
 && cd /opt/kvcluster && rm -rf bin/kvoperator lib/python3*/site-packages/kvoperator

FROM ${BASE_IMAGE} AS operator-build
RUN python3 -m venv --without-pip /opt/kvcluster
COPY operator/requirements.txt /build/operator.txt
COPY --from=plyvel /plyvel /plyvel
RUN pip='python3 -m pip --python /opt/kvcluster/bin/python' \
 && if [ -n "$(ls /plyvel)" ]; then sed -i '/^plyvel/,/[^\\]$/d' /build/operator.txt && $pip install /plyvel/*.whl; fi \
 && $pip install --no-deps --only-binary=:all: --require-hashes -r /build/operator.txt
COPY --from=node-build /wheels /wheels
RUN python3 -m pip --python /opt/kvcluster/bin/python install --no-deps /wheels/*.whl

# The base image without what only a build needs. The next stage copies it into a single layer,
# because removed files would still be in the layers of the base image.
# Docker gives a new volume the owner of its mount point, so a member can write to a volume at /var/lib/kvnode.
# Python's official image has no bytecode for the standard library, and without it every start would compile that.
FROM ${BASE_IMAGE} AS trimmed
COPY --from=plyvel /plyvel /tmp/plyvel
RUN [ -z "$(ls /tmp/plyvel)" ] \
 || { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends libleveldb1d; }
RUN find / -xdev -type d \( -name pip -o -name 'pip-*' -o -name setuptools -o -name 'setuptools-*' \
      -o -name wheel -o -name 'wheel-*' -o -name ensurepip -o -name lib2to3 -o -name idlelib \) \
      -path '*/python3*' -prune -exec rm -rf {} + \
 && rm -rf /usr/bin/pip* /usr/local/bin/pip* /usr/share/python-wheels /usr/share/doc /usr/share/man \
      /usr/share/locale /var/cache/* /var/lib/apt/lists/* /tmp/* \
 && python3 -m compileall -q -x '/(tests?|site-packages)/' \
      "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
 && echo 'kvcluster:x:65532:65532::/nonexistent:/usr/sbin/nologin' >> /etc/passwd \
 && echo 'kvcluster:x:65532:' >> /etc/group \
 && install -d -o 65532 -g 65532 -m 0700 /var/lib/kvnode

FROM scratch AS runtime
COPY --from=trimmed / /
# gRPC's own resolver asks the outside world for a pod's IPv6 address, and waits if no server there answers.
ENV PATH=/opt/kvcluster/bin:/usr/local/bin:/usr/bin:/bin \
    GRPC_DNS_RESOLVER=native \
    LANG=C.UTF-8 \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1
USER 65532:65532
WORKDIR /

FROM runtime AS node
COPY --from=node-build /opt/kvcluster /opt/kvcluster
ENV KVCLUSTER_IMAGE=node
EXPOSE 2379 2380 2381
ENTRYPOINT ["kvnode"]

# Takes the place of etcd's or Bitnami's image. Like etcd's, it runs as root: kubeadm's keys and a new bind mount
# belong to root. Bitnami's user 1001 can write to the usual folders too. Many health checks use curl or wget.
FROM runtime AS etcd
USER 0:0
RUN command -v curl && command -v wget || { export PATH="$PATH:/usr/sbin:/sbin" DEBIAN_FRONTEND=noninteractive \
 && apt-get update && apt-get install -y --no-install-recommends curl wget && rm -rf /var/cache/* /var/lib/apt/lists/*; }
COPY node/image /opt/bitnami/scripts/etcd
RUN install -d -o 1001 -g 0 -m 0775 /var/lib/etcd /etcd-data /bitnami/etcd /bitnami/etcd/data \
 && mkdir -p /opt/bitnami/etcd/bin /opt/bitnami/etcd/conf && chmod -R a+rx /opt/bitnami \
 && for folder in /usr/local/bin /opt/bitnami/etcd/bin; do \
      ln -s /opt/kvcluster/bin/kvnode $folder/etcd; \
      ln -s /opt/kvcluster/bin/kvctl $folder/etcdctl; \
      ln -s /opt/kvcluster/bin/kvctl $folder/etcdutl; \
    done \
 && ln -s /opt/kvcluster/bin/kvnode /opt/bitnami/scripts/etcd/run.sh \
 && ln -s /bin/true /opt/bitnami/scripts/etcd/setup.sh
COPY --from=node-build /opt/kvcluster /opt/kvcluster
ENV KVCLUSTER_IMAGE=etcd
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
ENTRYPOINT ["/opt/bitnami/scripts/etcd/entrypoint.sh"]

FROM runtime AS operator
COPY --from=operator-build /opt/kvcluster /opt/kvcluster
EXPOSE 8080
ENTRYPOINT ["kvoperator"]
