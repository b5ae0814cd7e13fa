"""The writer as an application that follows a change of TLS. It runs beside `writer_program`.

It uses TLS while the file ``/state/tls`` exists, with the certificate in a mounted Secret. It connects anew
after every few writes, because only a handshake shows whether the certificates still fit.
"""

from pathlib import Path

import grpc
import writer_program

WRITES_PER_CONNECTION = 25
plain_channel = grpc.insecure_channel


def channel(target: str, options: object) -> grpc.Channel:
    if not Path("/state/tls").exists():
        return plain_channel(target, options=options)
    folder = Path("/tls/..data").resolve()  # the kubelet replaces all files at once
    files = ((folder / name).read_bytes() for name in ("ca.crt", "tls.key", "tls.crt"))
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(*files), options=options)


class Connection(writer_program.Connection):
    def __init__(self, endpoint: str) -> None:
        super().__init__(endpoint)
        self._endpoint = endpoint

    def put(self, number: int) -> int:
        if number % WRITES_PER_CONNECTION == 0:
            self.close()
            super().__init__(self._endpoint)
        return super().put(number)


if __name__ == "__main__":
    grpc.insecure_channel, writer_program.Connection = channel, Connection
    writer_program.main()
