"""A member of a kvcluster: storage, consensus and etcd's v3 API."""

from kvnode.compiled import use_compiled

#: The version of all programs, the packages and the chart. `make reference` copies it into Chart.yaml.
__version__ = "0.3.0"

use_compiled()
