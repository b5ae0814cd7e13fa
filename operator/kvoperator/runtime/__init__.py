"""The operator's process: its settings, leader election, and the reconcile loops."""
