"""Checks that the fixture rebinds the engines of SQLAlchemy."""

import asyncio
import contextlib

import psycopg
import pytest
from sqlalchemy import create_engine, event, make_url, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker
from test_explorer import INCREMENT, LOST_UPDATE, two

SCHEMA = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)"
READ = text("SELECT n FROM counter")


def increment(engine):
    with engine.begin() as connection:
        connection.execute(text(INCREMENT))


@pytest.mark.parametrize(
    ("on", "driver"), [("sim:postgres", "postgresql+psycopg"), ("sim:mysql", "mysql+pymysql")]
)
def test_an_engine_with_open_connections_is_rebound(rowlock, own_server, on, driver):
    engine = create_engine(make_url(own_server(f"--on={on}")).set(drivername=driver))
    session = scoped_session(sessionmaker(engine))
    assert session.scalar(READ) == 100
    engine.connect().close()

    def worker():
        session.execute(text(INCREMENT))
        session.commit()

    rowlock.on(on).setup(SCHEMA).process(worker, count=2).at_end(*LOST_UPDATE).assert_holds()
    with engine.connect() as pooled:
        assert (session.scalar(READ), pooled.scalar(READ)) == (100, 100)
    session.remove()
    engine.dispose()


@pytest.mark.parametrize("driver", ["postgresql+asyncpg", "postgresql+psycopg"])
def test_an_asynchronous_engine_is_rebound(rowlock, own_server, driver):
    engine = create_async_engine(make_url(own_server()).set(drivername=driver))

    async def execute(statement):
        async with engine.begin() as connection:
            return await connection.execute(statement)

    loop = asyncio.new_event_loop()
    assert loop.run_until_complete(execute(READ)).scalar() == 100
    two(rowlock, lambda: execute(text(INCREMENT))).assert_holds()
    assert loop.run_until_complete(execute(READ)).scalar() == 100
    loop.run_until_complete(engine.dispose())
    loop.close()


def test_other_options_are_kept_and_new_engines_are_rebound(rowlock):
    def worker():
        url = "postgresql+psycopg://app:secret@db.invalid/shop?sslmode=require"
        engine = create_engine(url, connect_args={"prepare_threshold": 77})
        with engine.begin() as connection:
            assert connection.connection.driver_connection.prepare_threshold == 77
            connection.execute(text(INCREMENT))

    two(rowlock, worker).assert_holds()


@pytest.fixture
def real_files(monkeypatch):
    """Lets the test see a file that a function creates."""
    monkeypatch.setenv("ROWLOCK_UNCONFINED", "1")


@pytest.mark.long
def test_a_creator_and_another_database_are_replaced(rowlock, tmp_path, real_files):
    custom = create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect("host=/absent"))
    sqlite = create_engine(f"sqlite:///{tmp_path}/own.db").execution_options(logging_token="a")
    rowlock.process(lambda: increment(custom)).process(lambda: increment(sqlite))
    rowlock.setup(SCHEMA).at_end(*LOST_UPDATE).assert_holds()
    assert not (tmp_path / "own.db").exists()


def test_a_new_engine_for_another_database_is_replaced(rowlock, tmp_path, real_files):
    url = f"sqlite:///{tmp_path}/own.db"
    two(rowlock, lambda: increment(create_engine(url, echo=False))).assert_holds()
    assert not (tmp_path / "own.db").exists()


def test_an_engine_for_another_database_keeps_its_translation_of_errors(rowlock):
    engine = create_engine("sqlite://")
    event.listen(engine, "handle_error", lambda _: FileExistsError(), retval=True)

    def add_tag():
        with contextlib.suppress(FileExistsError), engine.begin() as connection:
            if not connection.exec_driver_sql("SELECT id FROM tag").first():
                connection.exec_driver_sql("INSERT INTO tag VALUES (1)")

    rowlock.setup("CREATE TABLE tag (id int PRIMARY KEY)")
    rowlock.process(add_tag, count=2).assert_holds()
