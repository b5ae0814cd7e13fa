"""The traffic between members: framing, connections, remote calls and snapshot streams.

Members exchange checksummed frames in a custom format over TCP or TLS.  Peer traffic is private to a
cluster, so it does not have to be gRPC: a frame costs a few microseconds, a gRPC message a hundred.
"""
