"""The fronts, against the specifications of the systems that they replace."""
