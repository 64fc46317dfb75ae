"""The tasks of `test_queries.py`."""

from asgiref.sync import sync_to_async
from django.db import connection, transaction


def updates():
    with connection.cursor() as cursor:
        cursor.execute("UPDATE stock SET bolts = bolts - 1")


async def updates_in_a_thread():
    await sync_to_async(updates)()


def shows_the_interval():
    # A rollback must not undo the setting.
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    connection.rollback()
    with connection.cursor() as cursor:
        cursor.execute("SHOW client_connection_check_interval")
        return cursor.fetchone()[0]


JOBS = [updates, updates_in_a_thread, shows_the_interval]
