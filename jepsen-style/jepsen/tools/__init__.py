"""Tools that prepare a machine for the tests. They need only the standard library."""
