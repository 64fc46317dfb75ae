"""Drills: one application meets ordinary incidents, and must do more than stay safe.

`scenarios.py` is the table of incidents. `drill.py` runs one of them: it starts a cluster (`sites.py`), the
application (`application.py`), and its monitoring (`monitoring.py`). `checks.py` judges the run, and `report.py` draws it.
"""
