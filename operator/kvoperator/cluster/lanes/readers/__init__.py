"""The lane of `spec.readers`: members that never vote, in a separate StatefulSet."""
