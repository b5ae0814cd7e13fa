"""Keeps programs working that were written for earlier releases.  New code doesn't use this package."""
