"""The function of `test_credentials.py`."""

import subprocess


def dumps_the_database(token):
    subprocess.run(["false", f"--token={token}", "postgres://shop:s3cret@db/shop"], check=True)


JOBS = [dumps_the_database]
