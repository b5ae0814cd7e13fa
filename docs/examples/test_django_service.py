from django.test import Client
from kvtools.local import LocalCluster


def test_a_visit(kvcluster_env: LocalCluster) -> None:
    from django_service import live_settings

    kvcluster_env.client().put("settings/greeting", "Hi")
    live_settings().wait(lambda state: state.text("greeting", "") == "Hi", timeout_s=30)
    assert Client(SERVER_NAME="localhost").get("/").json() == {"greeting": "Hi", "visits": 1}
