"""The pytest plugins that decide which target runs a test, and that measure what it costs."""
