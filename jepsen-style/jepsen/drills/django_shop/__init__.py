"""The Django project of the drill `django-outage`, and of the long run. The variable `SHOP_DATABASE` has the path of its database."""
