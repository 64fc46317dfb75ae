"""Tests of the simulator, and short simulations."""
