# Debian's Patroni and PostgreSQL.
ARG BASE_IMAGE=python:3.13-slim-trixie
FROM ${BASE_IMAGE} AS patroni
# The packages must make no certificate, because the lab mounts /etc/ssl/certs read-only, and no database.
RUN dpkg-divert --no-rename /usr/sbin/make-ssl-cert && ln -s /bin/true /usr/sbin/make-ssl-cert \
 && mkdir -p /etc/postgresql-common/createcluster.d /usr/share/man/man1 /usr/share/man/man7 \
 && echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.d/none.conf \
 && apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
      patroni postgresql python3-etcd python3-dnspython \
 && ln -s /usr/lib/postgresql/*/bin /postgresql && usermod --uid 999 --non-unique postgres
ENV PATH=/postgresql:/usr/bin:/bin
# As in Patroni's own images. With runAsNonRoot, a kubelet refuses a name unless the pod has runAsUser.
USER postgres
