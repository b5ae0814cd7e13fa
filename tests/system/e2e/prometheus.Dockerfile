# Prometheus and its reloader, at the paths where the Prometheus operator expects them.
ARG BASE_IMAGE=python:3.13-slim-trixie
FROM $BASE_IMAGE AS prometheus
COPY prometheus prometheus-config-reloader /bin/
USER 65534:65534
ENTRYPOINT ["/bin/prometheus"]
