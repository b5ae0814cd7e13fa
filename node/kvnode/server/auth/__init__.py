"""Issues and checks tokens.  Users and roles are replicated state, in ``kvnode.auth``."""
