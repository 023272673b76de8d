from django.db import migrations, models
from django.utils import timezone


class Migration(migrations.Migration):
    dependencies = [("ledger", "0001_initial")]
    operations = [
        migrations.RenameField("Account", "name", "owner"),
        migrations.AlterField("Account", "owner", models.CharField(max_length=100, unique=True)),
        migrations.AddConstraint(
            "Account", models.CheckConstraint(condition=models.Q(balance__gte=0), name="covered")
        ),
        migrations.AddField(
            "Entry",
            "created_at",
            models.DateTimeField(auto_now_add=True, db_index=True, default=timezone.now),
            preserve_default=False,
        ),
    ]
