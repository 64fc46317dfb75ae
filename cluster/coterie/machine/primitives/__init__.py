"""The primitives of the state machine. They do not import each other."""
