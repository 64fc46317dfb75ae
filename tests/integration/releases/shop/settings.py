"""The settings of the Django project. Its database is in the current folder."""

SECRET_KEY = "secret"
USE_TZ = True
INSTALLED_APPS = ["coterie.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3"}}
TASKS = {
    "default": {
        "BACKEND": "coterie.django.CoterieBackend",
        "OPTIONS": {
            "PREFIX": "site/",
            "MODULES": ["shop.tasks"],
            "PER_TASK": {"shop.tasks.bill": {"RETRIES": 2, "GROUP_ARGUMENT": "customer"}},
            "SCHEDULES": {"close year": {"TASK": "shop.tasks.close_year", "CRON": "0 3 1 1 *"}},
        },
    }
}
