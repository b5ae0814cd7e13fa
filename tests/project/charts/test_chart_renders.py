"""Permissions, pod security and options of the objects that helm creates from the chart."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from kvtest.waiting import DEADLINE_S

CHART = Path(__file__).resolve().parents[3] / "charts" / "kvcluster"
LAB_BIN = Path(os.environ.get("KUBE_DIR", "/var/tmp/kube")) / "bin"
HELM = shutil.which("helm", path=f"{os.environ['PATH']}:{LAB_BIN}")

pytestmark = pytest.mark.skipif(HELM is None, reason="helm is neither on the PATH nor in the lab")


def render(*settings: str, api: str = "v1", chart: Path = CHART) -> list[dict[str, object]]:
    """Return the objects of the chart for a cluster that also serves ``api``."""
    documents = yaml.load_all(_helm(*settings, api=api, chart=chart), Loader=yaml.CSafeLoader)
    return [document for document in documents if document]


def _helm(*settings: str, api: str, chart: Path) -> str:
    options = ["--api-versions", api]
    options += [option for setting in settings for option in ("--set-json", setting)]
    done = subprocess.run(
        # Without a cluster, helm needs the version of Kubernetes.
        [HELM, "template", "release", str(chart), "-n", "system", "--kube-version", "1.34.0", *options],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    if done.returncode != 0:
        raise ValueError(done.stderr)
    return done.stdout


def of_kind(documents, kind):
    return [document for document in documents if document["kind"] == kind]


def test_by_default_the_operator_has_one_cluster_role():
    documents = render()
    roles = [role["metadata"]["name"] for role in of_kind(documents, "ClusterRole")]
    assert roles == ["release-kvcluster", "release-kvcluster-view", "release-kvcluster-edit"]
    assert [one["roleRef"]["name"] for one in of_kind(documents, "ClusterRoleBinding")] == roles[:1]
    assert [role["metadata"]["name"] for role in of_kind(documents, "Role")] == ["release-kvcluster-lease"]


def test_the_roles_for_users_can_be_turned_on_and_off():
    assert len(of_kind(render("rbac.aggregate=false"), "ClusterRole")) == 1
    assert len(of_kind(render("rbac.aggregate=true", 'watchNamespaces=["one"]'), "ClusterRole")) == 2


def test_common_labels_reach_all_objects_but_no_selector():
    documents = render('commonLabels={"team":"a"}', "crds.install=false", "monitoring.enabled=true")
    (deployment,) = of_kind(documents, "Deployment")
    assert {one["metadata"]["labels"]["team"] for one in (*documents, deployment["spec"]["template"])} == {
        "a"
    }
    assert "team" not in deployment["spec"]["selector"]["matchLabels"]


def test_an_operator_for_some_namespaces_has_no_cluster_wide_permissions():
    documents = render('watchNamespaces=["one","two"]')
    assert of_kind(documents, "ClusterRole") == of_kind(documents, "ClusterRoleBinding") == []
    assert {role["metadata"]["namespace"] for role in of_kind(documents, "Role")} == {"one", "two", "system"}
    assert {binding["subjects"][0]["namespace"] for binding in of_kind(documents, "RoleBinding")} == {
        "system"
    }


@pytest.mark.parametrize("settings", [(), ('watchNamespaces=["one"]',)], ids=["cluster", "namespaced"])
def test_permissions_have_no_wildcards_and_secrets_cannot_be_listed(settings):
    documents = render(*settings)
    rules = [
        rule
        for kind in ("ClusterRole", "Role")
        for role in of_kind(documents, kind)
        for rule in role["rules"]
    ]
    words = {word for rule in rules for field in ("apiGroups", "resources", "verbs") for word in rule[field]}
    assert "*" not in words
    secret_verbs = {verb for rule in rules if "secrets" in rule["resources"] for verb in rule["verbs"]}
    assert secret_verbs == {"get", "create", "update", "patch", "delete"}


def test_one_value_lets_the_operator_watch_secrets():
    documents = render("rbac.watchSecrets=true")
    rules = [rule for role in of_kind(documents, "ClusterRole") for rule in role["rules"]]
    assert [rule["verbs"][-2:] for rule in rules if "secrets" in rule["resources"]] == [["list", "watch"]]
    assert "KVOPERATOR_WATCH_SECRETS" in str(of_kind(documents, "Deployment"))


def test_the_permissions_in_a_namespace_are_the_same_in_both_modes():
    everywhere = of_kind(render(), "ClusterRole")[0]["rules"]
    roles = of_kind(render('watchNamespaces=["one"]'), "Role")
    local = next(role["rules"] for role in roles if role["metadata"]["namespace"] == "one")
    assert [rule for rule in local if rule not in everywhere] == []


@pytest.mark.parametrize(("api", "user"), [("v1", 65532), ("security.openshift.io/v1", None)])
def test_on_openshift_the_user_is_not_set(api, user):
    (deployment,) = of_kind(render(api=api), "Deployment")
    assert deployment["spec"]["template"]["spec"]["securityContext"].get("runAsUser") == user


def test_an_operator_has_minutes_to_start():
    (deployment,) = of_kind(render(), "Deployment")
    probe = deployment["spec"]["template"]["spec"]["containers"][0]["startupProbe"]
    assert probe["periodSeconds"] * probe["failureThreshold"] >= 300


def test_pods_meet_the_restricted_standard():
    documents = render()
    specs = [document["spec"]["template"]["spec"] for document in of_kind(documents, "Deployment")]
    specs += [document["spec"] for document in of_kind(documents, "Pod")]
    assert len(specs) == 2
    for spec in specs:
        assert spec["securityContext"]["runAsNonRoot"] is True
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in spec["containers"]:
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }


def test_crds_survive_an_uninstall_by_default():
    def policies(*settings):
        crds = of_kind(render(*settings), "CustomResourceDefinition")
        return [crd["metadata"]["annotations"].get("helm.sh/resource-policy") for crd in crds]

    assert policies() == ["keep"] * 3
    assert policies("crds.keep=false") == [None] * 3
    assert policies("crds.install=false") == []


@pytest.mark.parametrize(
    ("kind", "setting"),
    [
        pytest.param("PodMonitor", "metrics.podMonitor.enabled=true", id="pod-monitor"),
        pytest.param("NetworkPolicy", "networkPolicy.enabled=true", id="network-policy"),
    ],
)
def test_optional_objects_are_created_only_on_request(kind, setting):
    assert of_kind(render(), kind) == []
    assert len(of_kind(render(setting), kind)) == 1


@pytest.mark.parametrize(("mode", "passed"), [("Auto", "Enforce"), ("Enforce", "Enforce"), ("Warn", "Warn")])
def test_only_warn_turns_consent_off(mode, passed):
    (deployment,) = of_kind(render(f'consent.mode="{mode}"'), "Deployment")
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    assert {"name": "KVOPERATOR_CONSENT", "value": passed} in container["env"]


def test_a_single_replica_has_no_disruption_budget():
    assert len(of_kind(render(), "PodDisruptionBudget")) == 1
    assert of_kind(render("replicaCount=1"), "PodDisruptionBudget") == []


def test_a_digest_takes_precedence_over_a_tag():
    digest = "sha256:" + "0" * 64
    deployment = of_kind(render(f'image.digest="{digest}"'), "Deployment")[0]
    assert deployment["spec"]["template"]["spec"]["containers"][0]["image"] == f"kvcluster-operator@{digest}"


@pytest.mark.parametrize(
    "setting",
    [
        pytest.param("replicaCount=0", id="no-replica"),
        pytest.param('replicaCounts="2"', id="unknown-name"),
        pytest.param('watchNamespaces="one"', id="not-a-list"),
        pytest.param('logLevel="loud"', id="unknown-level"),
    ],
)
def test_an_invalid_value_is_refused_with_its_name(setting):
    name = setting.partition("=")[0]
    with pytest.raises(ValueError, match=name):
        render(setting)


@pytest.mark.parametrize("build", ["a700486e69b6", "a" * 46 + "." + "b" * 20], ids=["flux", "long"])
def test_a_version_with_build_metadata_gives_valid_labels_and_images(tmp_path, build):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    about = yaml.safe_load((chart / "Chart.yaml").read_text())
    versions = dict.fromkeys(("version", "appVersion"), f"1.2.3+{build}")
    (chart / "Chart.yaml").write_text(yaml.safe_dump(about | versions))
    documents = render("metrics.podMonitor.enabled=true", "networkPolicy.enabled=true", chart=chart)
    template = of_kind(documents, "Deployment")[0]["spec"]["template"]
    for one in (*documents, template):
        for value in one["metadata"].get("labels", {}).values():
            assert re.fullmatch(r"[A-Za-z0-9]([\w.-]{0,61}[A-Za-z0-9])?", value)
    (container,) = template["spec"]["containers"]
    assert container["image"] == "kvcluster-operator:1.2.3"
    assert {"name": "KVOPERATOR_NODE_IMAGE", "value": "kvcluster-node:1.2.3"} in container["env"]
