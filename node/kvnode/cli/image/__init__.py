"""Makes a member in our container images a drop-in replacement for etcd's or Bitnami's image."""
