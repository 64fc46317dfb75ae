"""The parts of the state machine that all primitives use. It does not import any primitive."""
