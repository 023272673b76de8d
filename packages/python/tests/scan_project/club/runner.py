import os

from django.db import connection
from django.test.runner import DiscoverRunner

TOWNS = int(os.environ.get("TOWNS", "1"))


class Runner(DiscoverRunner):
    def setup_databases(self, **options):
        databases = super().setup_databases(**options)
        with connection.cursor() as cursor:
            cursor.execute(
                "WITH RECURSIVE numbers (n) AS "
                f"(SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {TOWNS}) "
                "INSERT INTO club_town (name, visits) SELECT 'Town ' || n, 0 FROM numbers"
            )
        return databases
