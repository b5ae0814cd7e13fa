# The original etcdctl, a program with etcd's client, and busybox to keep the pod running. All are static.
FROM scratch
COPY etcdctl steady-clients busybox /bin/
USER 65532:65532
ENV PATH=/bin
ENTRYPOINT ["/bin/busybox", "sleep", "1000000"]
