"""The clocks, memory and file descriptors of the machine that a node runs on."""
