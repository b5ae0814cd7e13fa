"""A team and a tenant write whatever the API server would accept, beside another team's cluster.

The operator reaches the simulated Kubernetes through its real URL builder and JSON parser.
"""
