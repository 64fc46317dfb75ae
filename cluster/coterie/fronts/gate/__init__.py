"""The gate: a port at which a proxy asks whether a visitor may use a site.

It is the only part of a node whose input comes from the internet, so it serves nothing but the rooms with
the setting `gate`, and reads no body. `front.py` is the HTTP server, `keeper.py` decides, `cookies.py` has
the three cookies of a visitor, and `page.py` the waiting page.
"""
