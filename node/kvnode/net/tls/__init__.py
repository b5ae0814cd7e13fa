"""TLS for clients and peers.  ``contexts`` has the settings, and ``stream`` encrypts a connection."""
