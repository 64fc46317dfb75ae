"""What all routes share: routing, parsing, paging and admission."""
