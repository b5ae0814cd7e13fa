"""Generated from kvnode/pb/serving.proto by `make messages`.  Do not edit."""

from kvnode.pb import rpc_pb2 as _rpc
from kvnode.descriptors import define as _define

_define(globals(), b'\n\x17kvnode/pb/serving.proto\x12\tkvcluster\x1a\x13kvnode/pb/rpc.proto"\x11\n\x0fProblemsRequest"*\n\x07Problem\x12\x11\n\tmember_id\x18\x01 \x01(\x04\x12\x0c\n\x04text\x18\x02 \x01(\t"f\n\x10ProblemsResponse\x12,\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeader\x12$\n\x08problems\x18\x02 \x03(\x0b2\x12.kvcluster.Problem"\x12\n\x10StepAsideRequest"A\n\x11StepAsideResponse\x12,\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeader2\x96\x01\n\x07Serving\x12C\n\x08Problems\x12\x1a.kvcluster.ProblemsRequest\x1a\x1b.kvcluster.ProblemsResponse\x12F\n\tStepAside\x12\x1b.kvcluster.StepAsideRequest\x1a\x1c.kvcluster.StepAsideResponseb\x06proto3')
