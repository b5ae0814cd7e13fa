"""The engine for the applied state.  Only ``binding`` imports plyvel."""
