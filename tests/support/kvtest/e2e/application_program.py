"""Writes numbered keys in a pod, and prints its progress as JSON after each request.

With an address as its argument, it connects anew for each request, and never retries. Otherwise it keeps one
client from the mounted Secret, with a watch and a lease.
"""

import asyncio
import json
import os
import sys
import time

import grpc
from kvclient import ConnectionFailedError, KvClientError
from kvclient.aio import Client
from kvclient.methods import PUT
from kvnode.pb.rpc_pb2 import PutRequest

PREFIX = f"/{os.environ.get('APPLICATION', 'shop')}/{time.time_ns()}/"
progress = {
    "prefix": PREFIX,
    "written": 0,
    "watched": 0,
    "failed": 0,
    "error": "",
    "pause_s": 0.0,
    "has_lease": True,
}


async def write(put) -> None:
    clock = asyncio.get_running_loop().time
    last_s = None
    while True:
        try:
            await put(f"{PREFIX}{progress['written']}", "")
        except (KvClientError, grpc.RpcError) as error:
            progress["failed"] += last_s is not None  # the first requests may precede the pod's network
            progress["error"] = str(error)
        else:
            progress["written"] += 1
            progress["pause_s"] = max(progress["pause_s"], round(clock() - (last_s or clock()), 2))
            last_s = clock()
        print(json.dumps(progress), flush=True)
        await asyncio.sleep(0.1)


async def put_anew(key: str, value: str) -> None:
    options = [("grpc.enable_retries", 0), ("grpc.use_local_subchannel_pool", 1)]
    async with grpc.aio.insecure_channel(sys.argv[1], options) as channel:
        call = channel.unary_unary(PUT.path, PUT.serialize, PUT.deserialize)
        await call(PutRequest(key=key.encode(), value=value.encode()), timeout=30)


async def until_admitted() -> None:
    """The firewall refuses a new pod until it knows it."""
    async with Client.from_env(timeout_s=90) as client:
        while True:
            try:
                await client.get(PREFIX)
                return
            except ConnectionFailedError as error:
                print(error, flush=True)
                await asyncio.sleep(0.5)


async def stay_connected() -> None:
    await until_admitted()
    async with Client.from_env(timeout_s=90) as client, client.watch_prefix(PREFIX) as watch:
        lease = await client.lease.grant(120)
        async with client.lease.keep(lease.ID) as keeper, asyncio.TaskGroup() as group:
            group.create_task(write(client.put))
            async for _ in watch:
                progress["watched"] += 1
                progress["has_lease"] = not keeper.is_lost


if __name__ == "__main__":
    asyncio.run(write(put_anew) if sys.argv[1:] else stay_connected())
