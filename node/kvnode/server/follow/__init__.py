"""What a member does while its cluster follows a source: it passes calls on, and knows its lag."""
