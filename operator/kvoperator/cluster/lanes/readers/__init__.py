"""The lane of `spec.readers`: members that never vote, in a StatefulSet of their own."""
