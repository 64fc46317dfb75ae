"""The version of Coterie."""

__version__ = "0.3.0"
