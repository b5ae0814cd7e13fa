from fastapi.testclient import TestClient
from kvtools.local import LocalCluster


def test_a_visit(kvcluster_env: LocalCluster) -> None:
    from service import app  # only now, because the module makes its client

    kvcluster_env.client().put("settings/greeting", "Hi")
    with TestClient(app) as web:  # `with` runs the lifespan, which reads the settings
        page = web.get("/").json()
        assert (page["greeting"], page["visits"]) == ("Hi", 1)
        kvcluster_env.stop()
        assert web.get("/").status_code == 503
