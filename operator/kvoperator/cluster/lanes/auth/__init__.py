"""The lane of managed authentication: the user root, its password, and turning authentication on."""
