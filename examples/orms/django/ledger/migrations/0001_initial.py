import uuid

from django.db import migrations, models


class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel(
            "Account",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("name", models.CharField(max_length=50)),
                ("balance", models.DecimalField(max_digits=12, decimal_places=2)),
                ("updated_at", models.DateTimeField(auto_now=True)),
            ],
        ),
        migrations.CreateModel(
            "Entry",
            [
                ("id", models.UUIDField(primary_key=True, default=uuid.uuid4)),
                ("account", models.ForeignKey("Account", models.CASCADE)),
                (
                    "kind",
                    models.CharField(
                        max_length=6, choices=[("credit", "Credit"), ("debit", "Debit")]
                    ),
                ),
                ("amount", models.DecimalField(max_digits=12, decimal_places=2)),
            ],
        ),
    ]
