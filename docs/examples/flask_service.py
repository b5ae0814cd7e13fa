"""A Flask service with live settings and a counter.

KVCTL_ENDPOINTS=127.0.0.1:2379 gunicorn --preload --workers 4 flask_service:app
"""

from flask import Flask
from kvclient.sync import Client

kv = Client.from_env(prefix=True)
settings = kv.view("settings/")
app = Flask(__name__)


@app.get("/")
def visit() -> dict[str, object]:
    visits = kv.update("visits", lambda old: str(int(old.text) + 1 if old else 1))
    return {"greeting": settings.state.text("greeting", "Hello"), "visits": int(visits.text)}
