"""A library that imports its optional dependency on first use."""


def connect():
    import sqlalchemy as sa

    engine = sa.create_engine("sqlite://")
    table = sa.Table("item", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True))
    table.create(engine)
    return engine, table


def add(store):
    engine, table = store
    with engine.begin() as connection:
        if not connection.execute(table.select()).first():
            connection.execute(table.insert())
