# The lab's CoreDNS, which is static.
FROM scratch AS coredns
COPY coredns /
USER 65532:65532
ENTRYPOINT ["/coredns"]
