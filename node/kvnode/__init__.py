"""A member of a kvcluster: storage, consensus and etcd's v3 API.

PYTEST_DONT_REWRITE keeps pytest from warning if this is imported before `kvtools.pytest_plugin`.
"""

from kvnode.compiled import use_compiled

#: The version of all programs, the packages and the chart. `make reference` copies it into Chart.yaml.
__version__ = "0.12.0"

use_compiled()
