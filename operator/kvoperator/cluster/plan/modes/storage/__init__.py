"""Changes of `spec.storage`. Begin with `goal`; operator/README.md lists the rules step by step."""
