from kvclient._transport.grpc_errors import *
