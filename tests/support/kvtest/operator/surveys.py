"""The controller and the kubelet of the Job that surveys a new cluster's backup target."""

import json
from typing import TYPE_CHECKING, Final

from kvoperator.clients.kube import JOBS, PODS, Manifest
from kvoperator.model.status import to_timestamp
from kvoperator.model.survey import SURVEY

if TYPE_CHECKING:
    from kvtest.operator.world import World

__all__ = ["SURVEY_JOB", "SURVEY_POD", "flags_in", "run_survey_job"]

SURVEY_JOB: Final = "demo-survey"
SURVEY_POD: Final = "demo-survey-job-x"


def flags_in(container: Manifest) -> dict[str, list[str]]:
    flags = {}
    for name, _, value in (arg.partition("=") for arg in container["args"]):
        flags.setdefault(name, []).append(value)
    return flags


def run_survey_job(world: "World", namespace: str, job_name: str = SURVEY_JOB) -> None:
    kube, pod_name = world.kube, SURVEY_POD.replace(SURVEY_JOB, job_name)
    job, pod = kube.find(JOBS, namespace, job_name), kube.find(PODS, namespace, pod_name)
    owners = job and [
        {"apiVersion": "batch/v1", "kind": "Job", "name": job_name, "uid": job["metadata"]["uid"]}
    ]
    if pod is None:
        if job is not None and not job.get("status"):
            template = job["spec"]["template"]
            own = {"name": pod_name, "namespace": namespace, "ownerReferences": owners}
            pod = {"apiVersion": "v1", "kind": "Pod", **template, "metadata": template["metadata"] | own}
            kube.put(PODS, {**pod, "status": {"phase": "Pending"}})
    elif pod["metadata"].get("ownerReferences", ()) != owners or "deletionTimestamp" in pod["metadata"]:
        kube.remove(PODS, pod)
    elif pod["status"]["phase"] != "Succeeded" and not world.lifecycle.holds(world, pod):
        answer = world.archiver.survey(world, pod["spec"]["containers"][0])
        code = int("error" in answer)
        ended = {"exitCode": code, "message": json.dumps(answer), "finishedAt": to_timestamp(world.now_s)}
        container = {"name": SURVEY, "state": {"terminated": ended}}
        if code:
            before = (pod["status"].get("containerStatuses") or [{}])[0]
            container["lastState"], container["state"] = (
                container["state"],
                {"waiting": {"reason": "CrashLoopBackOff"}},
            )
            container["restartCount"] = min(before.get("restartCount", -1) + 1, 5)
        status = {"phase": "Running" if code else "Succeeded", "containerStatuses": [container]}
        kube.update(PODS, pod, lambda live: live.update(status=status))
