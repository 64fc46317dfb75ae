"""Create the table of the outbox."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """The first migration."""

    initial = True
    operations = (
        migrations.CreateModel(
            name="OutboxTask",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("backend", models.CharField(max_length=200)),
                ("tube", models.CharField(max_length=200)),
                ("group", models.CharField(max_length=200, default="")),
                ("key", models.CharField(max_length=32)),
                ("request", models.TextField()),
                ("created_at", models.DateTimeField()),
                ("claim", models.CharField(max_length=32, default="")),
                ("claims", models.IntegerField(default=0)),
                ("claimed_until", models.DateTimeField(null=True)),
                ("error", models.TextField(default="")),
            ],
            options={
                "db_table": "coterie_outbox",
                "default_permissions": (),
                "constraints": [models.UniqueConstraint(fields=["key"], name="coterie_outbox_key")],
                "indexes": [
                    models.Index(fields=["backend", "tube", "id"], name="coterie_outbox_tube"),
                    models.Index(fields=["group", "id"], name="coterie_outbox_group"),
                ],
            },
        ),
    )
