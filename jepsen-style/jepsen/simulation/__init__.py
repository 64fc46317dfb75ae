"""The deterministic simulator: production code with a simulated clock, network and disk."""
