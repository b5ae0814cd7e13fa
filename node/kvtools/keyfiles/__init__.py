"""Keys as JSON or YAML files: `export` writes them, and `reading` reads them.  Both work on streams."""
