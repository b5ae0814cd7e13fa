"""The lane that makes and renews the authorities and certificates of managed TLS."""
