"""django-maintenance-tasks, as its README describes it. Its task is in `runner.py`, and it needs Django 6."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.testing import ProcessCluster
from tests.django.projects import Project, django6_python
from tests.django.working import until

SETTINGS = """
INSTALLED_APPS += ["maintenance_tasks", "coterie.django", "blog"]
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": {"PREFIX": "mysite/"}}}
# Each job enqueues the next one after a batch.
MAINTENANCE_TASKS = {"MAX_RUNTIME": 0}
"""
MODELS = """
from django.db import models

class Post(models.Model):
    title = models.TextField()
    slug = models.TextField(default="")
"""
BACKFILL = """
from django.utils.text import slugify

from maintenance_tasks import MaintenanceTask
from blog.models import Post

class BackfillSlugs(MaintenanceTask):
    description = "Fill in missing post slugs."
    batch_size = 10

    def collection(self):
        return Post.objects.filter(slug="")

    def process(self, post):
        post.slug = slugify(post.title)
        post.save(update_fields=["slug"])
"""


@pytest.fixture
def python(tmp_path: Path) -> Path:
    """Return the interpreter of an environment with Coterie and `requirements/django6.lock`."""
    is_new = "import sys; sys.exit(sys.version_info < (3, 12))"
    for name in (sys.executable, "python3.14", "python3.13", "python3.12"):
        if shutil.which(name) and not subprocess.call([name, "-c", is_new]):
            return django6_python(name, tmp_path / "env")
    pytest.skip("Django 6 needs Python 3.12 or newer")


@pytest.mark.coterie_nodes(1)
def test_a_backfill_runs_with_only_a_prefix(
    python: Path, coterie_fresh_cluster: ProcessCluster, tmp_path: Path
) -> None:
    subprocess.run([python, "-m", "django", "startproject", "mysite", tmp_path], check=True)
    with (tmp_path / "mysite/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    (tmp_path / "blog").mkdir()
    for name, text in {"__init__": "", "models": MODELS, "maintenance_tasks": BACKFILL}.items():
        (tmp_path / f"blog/{name}.py").write_text(text)
    project = Project(tmp_path, "mysite.settings", coterie_fresh_cluster.urls, python)

    def shell(code: str) -> list[str]:
        return project.manage("shell", "-v", "0", "-c", code)

    project.manage("makemigrations", "blog")
    project.manage("migrate")
    shell("Post.objects.bulk_create(Post(title=f'Post {n}') for n in range(35))")
    project.manage("maintenance_tasks", "run", "blog.maintenance_tasks.BackfillSlugs")
    with project.worker():
        until(lambda: shell("print(Run.objects.get().status)") == ["succeeded"])
    assert shell("print(Post.objects.filter(slug__startswith='post-').count())") == ["35"]
