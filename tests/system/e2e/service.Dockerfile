# The members' image, with the packages that docs/examples/service.py needs.
ARG BASE_IMAGE=python:3.13-slim-trixie
FROM ${BASE_IMAGE} AS packages
COPY constraints.txt /
RUN python3 -m pip install --only-binary=:all: --target /packages -c /constraints.txt fastapi uvicorn

FROM localhost/kvcluster-node:e2e AS service
COPY --from=packages /packages /packages
ENV PYTHONPATH=/packages
