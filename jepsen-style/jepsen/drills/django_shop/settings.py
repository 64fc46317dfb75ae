"""The settings that the tutorial advises for SQLite."""

import os

SECRET_KEY = "drill"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "jepsen.drills.django_shop.urls"
INSTALLED_APPS = ["coterie.django", "jepsen.drills.django_shop"]
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": {"PREFIX": "shop/"}}}
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ.get("SHOP_DATABASE"),
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"},
    }
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}
