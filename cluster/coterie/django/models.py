"""The table of the outbox."""

from typing import Self

from django.db import models
from django.db.models.base import ModelState


class OutboxTask(models.Model):
    """A task that is enqueued, but may not be in the cluster yet. All times are from the database's clock.

    Attributes:
        backend: the PREFIX and the alias of its backend.
        group: the rows with one value keep their order. It is from the group of the job, or else from the key of the
            task; empty if it has neither.
        key: a unique, random key; see `keys.py`.
        request: the body of the request that puts its job, as JSON.
        claim: the random token of the last claim.
        claims: the number of claims that may have put the job, including the current one.
        claimed_until: no other process may claim the row before this time.
        error: the last refusal by the cluster.
        claimed_ms: not a column. If this process has inserted the row with a claim for its put, when, by `now_ms`.
    """

    id = models.BigAutoField(primary_key=True)
    backend = models.CharField(max_length=200)
    tube = models.CharField(max_length=200)
    group = models.CharField(max_length=200, default="")
    key = models.CharField(max_length=32)
    request = models.TextField()
    created_at = models.DateTimeField()
    claim = models.CharField(max_length=32, default="")
    claims = models.IntegerField(default=0)
    claimed_until = models.DateTimeField(null=True)
    error = models.TextField(default="")
    claimed_ms: int | None = None

    class Meta:
        """The indexes find the oldest rows of a tube and of a group."""

        db_table = "coterie_outbox"
        default_permissions = ()
        constraints = (models.UniqueConstraint(fields=["key"], name="coterie_outbox_key"),)
        indexes = (
            models.Index(fields=["backend", "tube", "id"], name="coterie_outbox_tube"),
            models.Index(fields=["group", "id"], name="coterie_outbox_group"),
        )

    @classmethod
    def columns_without_id(cls) -> list[str]:
        """Return the columns of an INSERT. Each has the name of its attribute."""
        return [field.attname for field in cls._meta.concrete_fields if not field.primary_key]

    @classmethod
    def without_signals(cls, **values: object) -> Self:
        """Return an unsaved row. The constructor would send `pre_init` and `post_init`."""
        row: Self = cls.__new__(cls)
        defaults = {field.attname: field.get_default() for field in cls._meta.concrete_fields}
        row.__dict__.update(defaults | values, _state=ModelState())
        return row
