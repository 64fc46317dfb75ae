"""The settings of the long run, whose tasks need groups, retries and a time limit."""

from jepsen.drills.django_shop.settings import *  # noqa: F403
from jepsen.drills.fleet.jobs import TIME_LIMIT_S

TASKS = {
    "default": {
        "BACKEND": "coterie.django.CoterieBackend",
        "OPTIONS": {
            "PREFIX": "shop/",
            "RETRIES": 5,
            "TIME_LIMIT": TIME_LIMIT_S,
            "GROUP_ARGUMENT": "account",
            "PER_QUEUE": {"default": {"GROUP_LIMIT": 1}},
        },
    }
}
