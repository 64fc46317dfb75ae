"""The same functions in an app of Coterie and in one of Celery; see `benchmarks.pools`.

The module of each app fills its queue when it runs as a program. Its arguments are the number of
`wait` jobs, the number of `count` jobs, and the body of each `count` job.
"""
