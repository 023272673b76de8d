"""Buys a product. Usage: python shop.py DRIVER stock|budget [--fix]

`stock` checks and takes the last item in autocommit mode. `budget` checks, in a transaction, that all
purchases together cost at most 30, which is open to write skew.
"""

import asyncio
import contextlib
import json
import os
import sys
import uuid
from datetime import datetime, timezone

URL = os.environ["DATABASE_URL"]
FIX = "--fix" in sys.argv


class Sql:
    """The operations in SQL, for a driver whose `run` returns the first row and the row count."""

    def product(self, lock=False):
        sql = "SELECT price, stock FROM product WHERE id = %s" + " FOR UPDATE" * lock
        return self.run(sql, 1)[0]

    def take(self, least):
        sql = "UPDATE product SET stock = stock - 1 WHERE id = %s AND stock > %s"
        return self.run(sql, 1, least)[1]

    def spent(self):
        return self.run("SELECT sum(amount) FROM purchase")[0][0]

    def purchase(self, amount):
        sql = "INSERT INTO purchase (token, amount, state, details) VALUES (%s, %s, %s, %s)"
        key = self.insert(sql, uuid.uuid4(), amount, "paid", json.dumps({"items": [1]}))
        self.run("INSERT INTO receipt (purchase_id) VALUES (%s)", key)

    def insert(self, sql, *args):
        return self.run(sql + " RETURNING id", *args)[0][0]

    @contextlib.contextmanager
    def transaction(self):
        self.run("BEGIN")
        yield
        self.run("COMMIT")


class Psycopg(Sql):
    def __init__(self):
        import psycopg

        self.cursor = psycopg.connect(URL, autocommit=True).cursor()

    def run(self, sql, *args):
        self.cursor.execute(sql, args)
        return self.cursor.description and self.cursor.fetchone(), self.cursor.rowcount


class PyMysql(Psycopg):
    def __init__(self):
        import pymysql

        names = ("host", "user", "database")
        options = {name: os.environ["MYSQL_" + name.upper()] for name in names}
        port = int(os.environ["MYSQL_PORT"])
        self.cursor = pymysql.connect(port=port, autocommit=True, **options).cursor()

    def insert(self, sql, *args):
        self.run(sql, *args)
        return self.cursor.lastrowid


class Asyncpg(Sql):
    def __init__(self):
        import asyncpg

        self.wait = asyncio.new_event_loop().run_until_complete
        self.connection = self.wait(asyncpg.connect(URL))

    def run(self, sql, *args):
        sql %= tuple(f"${number + 1}" for number in range(len(args)))
        if sql.startswith("UPDATE"):
            return None, int(self.wait(self.connection.execute(sql, *args)).split()[-1])
        return self.wait(self.connection.fetchrow(sql, *args)), 1


class Django:
    def __init__(self):
        import dj_database_url
        import django
        from django.conf import settings
        from django.db import models, transaction

        settings.configure(DATABASES={"default": dj_database_url.config()})
        django.setup()

        def model(table, **fields):
            meta = type("Meta", (), {"app_label": "shop", "db_table": table})
            fields.update(id=models.AutoField(primary_key=True), Meta=meta, __module__=__name__)
            return type(table, (models.Model,), fields).objects

        money = {"max_digits": 10, "decimal_places": 2}
        self.models, self.transaction = models, transaction.atomic
        self.products = model(
            "product", price=models.DecimalField(**money), stock=models.IntegerField()
        )
        self.purchases = model(
            "purchase",
            token=models.UUIDField(default=uuid.uuid4),
            amount=models.DecimalField(**money),
            state=models.TextField(),
            details=models.JSONField(),
            created_at=models.DateTimeField(auto_now_add=True),
        )
        self.receipts = model("receipt", purchase_id=models.IntegerField())

    def product(self, lock=False):
        product = (self.products.select_for_update() if lock else self.products).get(pk=1)
        return product.price, product.stock

    def take(self, least):
        stock = self.models.F("stock") - 1
        return self.products.filter(pk=1, stock__gt=least).update(stock=stock)

    def spent(self):
        return self.purchases.aggregate(total=self.models.Sum("amount"))["total"]

    def purchase(self, amount):
        purchase = self.purchases.create(amount=amount, state="paid", details={"items": [1]})
        self.receipts.create(purchase_id=purchase.pk)


class SqlAlchemy:
    def __init__(self):
        import sqlalchemy as sa
        from sqlalchemy.dialects.postgresql import JSONB

        def table(name, **types):
            columns = (sa.Column(column, kind) for column, kind in types.items())
            key = sa.Column("id", sa.Integer, primary_key=True)
            return sa.Table(name, sa.MetaData(), key, *columns)

        self.sa = sa
        self.products = table("product", price=sa.Numeric, stock=sa.Integer)
        self.purchases = table(
            "purchase",
            token=sa.Uuid,
            amount=sa.Numeric,
            state=sa.Enum("placed", "paid", name="order_state"),
            details=JSONB,
            created_at=sa.DateTime(timezone=True),
        )
        self.receipts = table("receipt", purchase_id=sa.Integer)
        engine = sa.create_engine(sa.make_url(URL).set(drivername="postgresql+psycopg"))
        self.connection = engine.connect().execution_options(isolation_level="AUTOCOMMIT")

    def transaction(self):
        return self.connection.execution_options(isolation_level="READ COMMITTED").begin()

    def product(self, lock=False):
        query = self.sa.select(self.products.c.price, self.products.c.stock).filter_by(id=1)
        return self.connection.execute(query.with_for_update() if lock else query).one()

    def take(self, least):
        stock = self.products.c.stock
        update = self.products.update().where(stock > least).values(stock=stock - 1)
        return self.connection.execute(update).rowcount

    def spent(self):
        return self.connection.scalar(self.sa.func.sum(self.purchases.c.amount))

    def purchase(self, amount):
        row = {"token": uuid.uuid4(), "amount": amount, "state": "paid", "details": {"items": [1]}}
        insert = self.purchases.insert().values(created_at=datetime.now(timezone.utc), **row)
        (key,) = self.connection.execute(insert).inserted_primary_key
        self.connection.execute(self.receipts.insert().values(purchase_id=key))


drivers = (Psycopg, PyMysql, Asyncpg, Django, SqlAlchemy)
shop = next(each for each in drivers if each.__name__.lower() == sys.argv[1])()
if sys.argv[2] == "stock":
    price, stock = shop.product()
    if stock > 0 and shop.take(0 if FIX else -99):
        shop.purchase(price)
else:
    with shop.transaction():
        price, _ = shop.product(lock=FIX)
        if (shop.spent() or 0) + price <= 30:
            shop.purchase(price)
