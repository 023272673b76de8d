"""Tests that `setup` takes both SQL and paths."""

from pathlib import Path

import psycopg
import pytest

from rowlock import Explorer
from rowlock._explorer import _is_path


def test_the_form_of_a_value_decides_whether_it_is_a_path():
    assert all(map(_is_path, ["db", "shema.sq", "my schema.sql", "./old db", "/a b/c;d"]))
    texts = ["", "SELECT 1", "VACUUM;", "/* a */ VACUUM", "VACUUM\n-- a.sql", "VACUUM; -- a.sql"]
    assert not any(map(_is_path, texts))


def test_a_mistyped_path_is_an_error():
    with pytest.raises(FileNotFoundError):
        Explorer().setup("shema.sql")


def test_directories_files_and_text_run_in_their_order(rowlock, tmp_path, monkeypatch):
    def increment(url):
        psycopg.connect(url, autocommit=True).execute("UPDATE counter SET n = n + 1")

    monkeypatch.chdir(tmp_path)
    Path("db").mkdir()
    Path("db/1_table.sql").write_text("CREATE TABLE counter (n int)")
    Path("rows.sql").write_text("INSERT INTO counter VALUES (4)")
    explorer = rowlock.setup("db").setup("rows.sql").setup("UPDATE counter SET n = 10 * n")
    explorer.process(increment, count=2).never("42", "SELECT n FROM counter WHERE n = 42")
    explorer.assert_violated("42")


def test_the_undo_section_of_a_single_file_does_not_run(rowlock, tmp_path):
    def increment(url):
        psycopg.connect(url, autocommit=True).execute("UPDATE counter SET n = n + 1")

    migration = tmp_path / "2_start.sql"
    migration.write_text(
        "-- migrate:up\nUPDATE counter SET n = 40;\n-- migrate:down\nUPDATE counter SET n = 0;\n"
    )
    explorer = rowlock.setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
    explorer.setup(migration).process(increment, count=2)
    explorer.never("42", "SELECT n FROM counter WHERE n = 42").assert_violated("42")
