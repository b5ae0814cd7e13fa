# Stand-ins for kind's node image and for the images of a control plane. See kubelab/kind.py.
FROM localhost/lab-node-system:1 AS node
COPY --from=kubernetes kubelet kubeadm kubectl kube-proxy /usr/bin/
COPY version cover-sysctls boot /kind/
COPY containerd.toml /etc/containerd/config.toml
COPY storage.yaml /kind/manifests/default-storage.yaml
STOPSIGNAL SIGKILL
ENTRYPOINT ["bash", "/kind/boot"]

FROM localhost/lab-node-system:1 AS libraries
SHELL ["bash", "-c"]
RUN mkdir /out && cp -L --parents /lib/*/lib{c,dl,pthread,resolv}.so.* $(ldd /bin/sh | grep -o '/.*/ld-[^ ]*') /out

FROM scratch AS component
ARG PROGRAM
COPY --from=libraries /out /
COPY --from=kubernetes ${PROGRAM} /usr/bin/

FROM scratch AS pause
COPY busybox /bin/
ENTRYPOINT ["/bin/busybox", "sleep", "2147483647"]

FROM scratch AS coredns
COPY coredns /
ENTRYPOINT ["/coredns"]
