from kvtools.local import LocalCluster


def test_a_visit(kvcluster_env: LocalCluster) -> None:
    from flask_service import app, settings

    kvcluster_env.client().put("settings/greeting", "Hi")
    settings.wait(lambda state: state.text("greeting", "") == "Hi", timeout_s=30)
    assert app.test_client().get("/").json == {"greeting": "Hi", "visits": 1}
