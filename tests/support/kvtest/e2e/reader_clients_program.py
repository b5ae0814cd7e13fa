"""A writer and a watcher that use the client Service. Twice a second, it prints what they have seen as JSON.

Arguments: the Service's address, and the voters' IDs. The writer often opens a new connection, so that it
reaches every member. The watcher looks for a reader and stays with it. Like etcd's client, both wait while
they have no connection, and the watcher resumes after the last event. Nobody else may write.
"""

import json
import sys
import threading
import time
from typing import Any

import grpc
from kvnode.pb import rpc_pb2

OPTIONS = (
    ("grpc.use_local_subchannel_pool", 1),  # otherwise all channels would share one connection
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
)
seen: dict[str, Any] = {"written": 0, "watched": 1, "writers": [], "watching": "", "failed": [], "gaps": []}


def write(endpoint: str) -> None:
    while True:
        with grpc.insecure_channel(endpoint, options=OPTIONS) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", None, rpc_pb2.PutResponse.FromString)
            for _ in range(3):
                request = rpc_pb2.PutRequest(key=b"key", value=b"value").SerializeToString()
                try:
                    header = put(request, timeout=60, wait_for_ready=True).header
                except grpc.RpcError as error:
                    seen["failed"].append(f"{error.code().name}: {error.details()}")
                    break
                seen["written"] = header.revision
                seen["writers"] = sorted({*seen["writers"], f"{header.member_id:x}"})
                time.sleep(0.02)


def watch(endpoint: str, voters: list[str]) -> None:
    while True:
        create = rpc_pb2.WatchCreateRequest(key=b"key", start_revision=seen["watched"] + 1)
        request = rpc_pb2.WatchRequest(create_request=create).SerializeToString()
        with grpc.insecure_channel(endpoint, options=OPTIONS) as channel:
            call = channel.stream_stream("/etcdserverpb.Watch/Watch", None, rpc_pb2.WatchResponse.FromString)
            try:
                # The timeout ends a watch whose connection died without a reset.
                for answer in call(iter([request]), timeout=30, wait_for_ready=True):
                    seen["watching"] = f"{answer.header.member_id:x}"
                    for event in answer.events:
                        if event.kv.mod_revision != seen["watched"] + 1:
                            seen["gaps"].append([seen["watched"], event.kv.mod_revision])
                        seen["watched"] = event.kv.mod_revision
                    if answer.events and seen["watching"] in voters:
                        break
            except grpc.RpcError:
                seen["watching"] = ""
        time.sleep(0.1)


def main() -> None:
    endpoint, *voters = sys.argv[1:]
    threading.Thread(target=write, args=(endpoint,), daemon=True).start()
    threading.Thread(target=watch, args=(endpoint, voters), daemon=True).start()
    while True:
        print(json.dumps(seen), flush=True)
        time.sleep(0.5)


if __name__ == "__main__":
    main()
