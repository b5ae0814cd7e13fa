"""A web service with live settings, a registration and a counter.

KVCTL_ENDPOINTS=127.0.0.1:2379 uvicorn service:app
"""

import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from kvclient.aio import Client

kv = Client.from_env(prefix=True)
settings, peers = kv.view("settings/"), kv.view("web/")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    host = socket.gethostname()
    async with kv, kv.registration(f"web/{host}-{os.getpid()}", host), settings, peers:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def visit() -> dict[str, object]:
    visits = await kv.update("visits", lambda old: str(int(old.text) + 1 if old else 1))
    greeting = settings.state.text("greeting", "Hello")
    return {"greeting": greeting, "visits": int(visits.text), "peers": list(peers.state)}
