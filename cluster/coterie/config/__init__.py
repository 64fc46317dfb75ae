"""The settings of a node, its certificates and its secrets."""
