"""What all routes share: routing, parsing and paging."""
