"""A Django service with live settings and a counter. In a real project, put the client in its own module.

KVCTL_ENDPOINTS=127.0.0.1:2379 gunicorn --preload --workers 2 --threads 8 django_service:app
"""

from functools import cache

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path
from kvclient.sync import Client, View

kv = Client.from_env(prefix=True)


@cache
def live_settings() -> View:
    """The first request starts the view, so manage.py needs no cluster."""
    return kv.view("settings/")


def visit(_: HttpRequest) -> JsonResponse:
    greeting = live_settings().state.text("greeting", "Hello")
    visits = kv.update("visits", lambda old: str(int(old.text) + 1 if old else 1))
    return JsonResponse({"greeting": greeting, "visits": int(visits.text)})


urlpatterns = [path("", visit)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["localhost", "127.0.0.1"])
app = get_wsgi_application()
