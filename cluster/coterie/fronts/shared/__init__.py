"""The parts that several fronts use."""
