"""Decodes the protobuf objects that a Kubernetes API server stores, into what kubectl shows."""

from kvtools.console.kubernetes.objects import CBOR_MAGIC, MAGIC, decode

__all__ = ["CBOR_MAGIC", "MAGIC", "decode"]
