"""The hunt for what grows or breaks while members run for a long time."""
