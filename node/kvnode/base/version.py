"""The etcd version that is reported to clients.

It is the etcd release whose API is served, because clients choose features by it.  kubeadm requires at least
3.5.24, and kube-apiserver requests progress notifications from 3.5.13 on.  RangeStream doesn't depend on it:
kube-apiserver 1.37 calls it on any version.  kvcluster's own version is ``kvnode.__version__``.
"""

__all__ = ["ETCD_VERSION"]

ETCD_VERSION = "3.6.14"
