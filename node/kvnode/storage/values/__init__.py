"""Large values, which stay in files outside LevelDB.  ``files`` explains the design."""
