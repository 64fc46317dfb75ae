"""The tasks of the Django project."""

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task


@task
def bill(label: str, lines: list[dict[str, int]], customer: str) -> str:
    print("bill", label, lines, customer)
    return f"billed {label}"


@task
def close_year() -> None:
    """Print nothing, because it depends on the date whether this runs."""
