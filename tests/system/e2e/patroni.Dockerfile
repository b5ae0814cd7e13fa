# Debian's Patroni and PostgreSQL.
ARG BASE_IMAGE=python:3.13-slim-trixie
FROM ${BASE_IMAGE} AS patroni
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
      patroni postgresql python3-etcd python3-dnspython \
 && ln -s /usr/lib/postgresql/*/bin /postgresql && usermod --uid 999 --non-unique postgres
ENV PATH=/postgresql:/usr/bin:/bin
USER 999:999
