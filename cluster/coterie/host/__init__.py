"""The clocks, memory, file descriptors and installed libraries of the machine that a node runs on."""
