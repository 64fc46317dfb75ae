"""A Celery application with a periodic task. Beat runs on every machine, and one of them sends.

The default broker is a folder, so that you can try the example. Set BROKER_URL to use your own.
"""

import os
from pathlib import Path

from celery import Celery
from celery.signals import before_task_publish

app = Celery("fleet", broker=os.environ.get("BROKER_URL", "filesystem://"))
app.conf.beat_schedule = {
    "refresh": {"task": "fleet.refresh", "schedule": float(os.environ.get("REFRESH_S", "60"))},
}
app.conf.task_ignore_result = True

if app.conf.broker_url == "filesystem://":
    queue = Path(os.environ.get("QUEUE_FOLDER", "queue")).absolute()
    queue.mkdir(parents=True, exist_ok=True)
    app.conf.broker_transport_options = {
        "data_folder_in": str(queue),
        "data_folder_out": str(queue),
        "control_folder": str(queue / "control"),
    }


@app.task(bind=True)
def refresh(self):
    """Run once a minute in the whole fleet."""
    print(f"refreshed, sent under token {self.request.get('coterie_token')}", flush=True)


@before_task_publish.connect
def show_token(headers=None, **_):
    """Add the fencing token to each message if beat runs under `coterie lock`."""
    token = os.environ.get("COTERIE_FENCING_TOKEN")
    if token is not None and headers is not None:
        headers["coterie_token"] = int(token)
