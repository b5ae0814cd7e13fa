"""Changes of `spec.storage`. Begin with `goal`; operator/README.md lists the rules in the order of time."""
