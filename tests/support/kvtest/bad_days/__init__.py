"""Plays random disasters on real members, archivers and standbys. docs/bad-days.md has the rules."""
