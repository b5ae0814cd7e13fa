from kvtools.output.protobuf import *
