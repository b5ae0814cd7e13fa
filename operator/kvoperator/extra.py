"""The error message for a package that was installed without its pip extra ``operator``."""

from typing import Final

__all__ = ["missing_extra"]

_PACKAGES: Final = frozenset({"kopf", "kubernetes", "prometheus_client"})


def missing_extra(error: BaseException) -> str | None:
    """What to install, if the error is about a package of the extra. Otherwise None."""
    name = (error.name or "") if isinstance(error, ModuleNotFoundError) else ""
    if name.partition(".")[0] not in _PACKAGES:
        return None
    return (
        f"the Python module {name} is missing. Install kvcluster with its extra 'operator': "
        "in the checkout, run pip install '.[operator]'"
    )
