"""Tests the names and the creation of report files."""

import tempfile
from pathlib import Path

import pytest

from rowlock import _files
from rowlock._identity import file_stem


def test_links_are_not_followed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    victim, report = tmp_path / "victim", tmp_path / "report.html"
    victim.write_text("intact")
    report.symlink_to(victim)
    _files.replace(report, b"report")
    assert (victim.read_text(), report.read_text()) == ("intact", "report")

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "rowlock").symlink_to(tmp_path)
    assert _files.default_directory().resolve() != tmp_path.resolve()


def test_a_file_name_has_no_password() -> None:
    names = {file_stem(f"test[{on}]") for on in ("postgres://me:hunter2@db", "password=hunter2")}
    assert len(names) == 2 and not any("hunter2" in name for name in names)
