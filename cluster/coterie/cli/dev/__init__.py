"""Commands for trying Coterie on one machine."""
