"""A web service with typed live settings, a registration, and a job that only the leader runs.

KVCTL_ENDPOINTS=127.0.0.1:2379 uvicorn service:app
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from kvclient import KvClientError
from kvclient.aio import Client
from kvclient.txn import op_put
from pydantic import BaseModel, PositiveFloat


class Settings(BaseModel):
    greeting: str = "Hello"  # the key settings/greeting
    report_every_s: PositiveFloat = 1


class Report(BaseModel):
    leader: str
    peers: list[str]


kv = Client.from_env(prefix=True)
settings, peers = kv.settings("settings/", Settings), kv.view("web/")
election = kv.election("reporter", ttl_s=5)  # if the leader dies, another one leads after ttl_s


def my_name() -> str:
    return f"{socket.gethostname()}-{os.getpid()}"


async def write_reports() -> None:
    while True:  # until this process loses the lead, or stops
        report = Report(leader=my_name(), peers=list(peers.state))
        # The condition refuses the write if another process has taken over.
        await kv.txn([election.held_condition], [op_put("report", report.model_dump_json())])
        await asyncio.sleep(settings.current.report_every_s)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    registration = kv.registration(f"web/{my_name()}", socket.gethostname())
    async with kv, settings, registration, peers, election.job(write_reports, my_name()):
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(KvClientError)
async def store_is_away(_: Request, error: KvClientError) -> JSONResponse:
    if not error.is_temporary:
        raise error  # such as a missing permission: 500, with a traceback in the log
    return JSONResponse({"detail": "Try again later."}, status_code=503, headers={"Retry-After": "1"})


@app.get("/")
async def visit() -> dict[str, object]:
    visits = await kv.update("visits", lambda old: str(int(old.text) + 1 if old else 1))
    return {"greeting": settings.current.greeting, "visits": int(visits.text), "peers": list(peers.state)}


@app.get("/report")
async def last_report() -> Report:
    if record := await kv.get("report"):
        return Report.model_validate_json(record.value)
    raise HTTPException(404, "There is no report yet.")
