"""A service for gunicorn that gets its settings only through callbacks.  No request calls the client."""

import json
import os

from kvclient.sync import Client

seen = {}
kv = Client.from_env(prefix=True, timeout_s=60)
kv.settings("settings/", lambda keys: seen.update(function=keys["greeting"]))
kv.view("settings/", callback=lambda state: seen.update(callback=state.text("greeting")))
kv.watch("settings/greeting", callback=lambda change: seen.update(watch=change.record.text))


def app(_, start_response):
    start_response("200 OK", [])
    return [json.dumps({"pid": os.getpid(), **seen}).encode()]
