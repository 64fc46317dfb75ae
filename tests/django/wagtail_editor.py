"""An editor of a Wagtail site. `test_wagtail.py` calls these functions in `manage.py shell`."""

from __future__ import annotations

import re

from django.contrib.auth.models import User
from django.test import Client
from wagtail.models import Page, Site
from wagtail.signals import page_published


def publish(word: str, count: int) -> None:
    """Create or rename pages in the admin. Near the end of each request, print a line and wait for one."""
    browser, home = Client(), Site.objects.get().root_page
    browser.force_login(User.objects.get_or_create(username="ann", is_superuser=True)[0])
    page_published.connect(lambda **_: input("published\n"), weak=False)
    for number in range(count):
        form = {"title": f"{word} {number}", "slug": f"page-{number}", "action-publish": "1"}
        page = Page.objects.filter(slug=form["slug"]).first()
        path = f"{page.id}/edit" if page else f"add/home/homepage/{home.id}"
        assert browser.post(f"/admin/pages/{path}/", form).status_code == 302


def search(word: str) -> None:
    """Print the number of pages that the search of the site finds."""
    print(len(re.findall(r'href="/page-\d+/"', Client().get("/search/", {"query": word}).text)))
