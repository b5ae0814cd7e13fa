"""The health checks for Flux and Argo CD. Argo CD's has the severities of the operator's table of reasons."""

import textwrap
from collections.abc import Iterable
from pathlib import Path

from kvoperator.model.names import API_VERSION
from kvoperator.model.reasons import Reason, Severity
from kvtest.documents import ROOT

__all__ = ["files"]

_FOLDER = ROOT / "charts/kvcluster/files"
_GENERATED = "# Written by `make reference`. See docs/guides/gitops.md.\n"
_ARGO = """\
# A patch for the ConfigMap argocd-cm. Without it, Argo CD shows a cluster without a quorum as healthy.
data:
  resource.customizations.health.kvcluster.dev_KVCluster: &check |
    local problems = {
PROBLEMS
    }
    local harmless = {
HARMLESS
    }
    local function has(words, word)
      for _, one in ipairs(words) do
        if one == word then
          return true
        end
      end
      return false
    end
    local status, conditions = obj.status or {}, {}
    for _, one in ipairs(status.conditions or {}) do
      conditions[one.type] = one
    end
    local function holds(kind)
      return conditions[kind] ~= nil and conditions[kind].status == "True"
    end
    local ready = conditions.Ready
    if ready == nil or status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "waiting for the operator"}
    end
    local health = "Progressing"
    if holds("Hibernated") or holds("Paused") then
      health = "Healthy" -- with "Suspended", a sync would never reach its next wave
    elseif holds("Degraded") or has(problems, ready.reason) then
      health = "Degraded"
    elseif holds("Ready") then
      health = "Healthy"
    elseif ready.status == "False" and not has(harmless, ready.reason) then
      health = "Degraded"
    end
    return {status = health, message = ready.message}
  resource.customizations.health.kvcluster.dev_KVSnapshot: *check
  resource.customizations.health.kvcluster.dev_KVUser: *check
"""
_FLUX = """\
# A patch for a HelmRelease or a Kustomization. Without it, Flux only waits for Ready.
# Clusters and users have no `failed`: Flux would give up at once, even while an edit is fixing the problem.
spec:
  healthCheckExprs:
    - apiVersion: API_VERSION
      kind: KVCluster
      current: &current >-
        has(status.conditions) && (status.conditions.exists(one,
        one.type in ["Ready", "Hibernated", "Paused"] && one.status == "True") ||
        has(status.settledGeneration) && status.settledGeneration == metadata.generation &&
        status.conditions.all(one, one.type != "Available" || one.status == "True"))
    - {apiVersion: API_VERSION, kind: KVUser, current: *current}
    - apiVersion: API_VERSION
      kind: KVSnapshot
      failed: has(status.phase) && status.phase == "Failed"
      current: *current
"""


def files() -> dict[Path, str]:
    """A reason in neither list, such as that of a failed KVSnapshot, is judged by the status of Ready."""
    problems = [one for one in Reason if one.severity.is_problem]
    harmless = [one for one in Reason if one.severity in (Severity.FINE, Severity.IN_PROGRESS)]
    argo = _ARGO.replace("PROBLEMS", _listed(problems)).replace("HARMLESS", _listed(harmless))
    flux = _FLUX.replace("API_VERSION", API_VERSION)
    return {
        _FOLDER / "argocd-health.yaml": _GENERATED + argo,
        _FOLDER / "flux-health.yaml": _GENERATED + flux,
    }


def _listed(reasons: Iterable[Reason]) -> str:
    words = ", ".join(f'"{one}"' for one in sorted(reasons))
    return textwrap.indent(textwrap.fill(words, 120), " " * 6)
