"""How a scan classifies code whose file name is unusual."""

import os
import sys
import types
from unittest import mock

import pytest

from rowlock._scan import sources
from rowlock._scan.sources import Source


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Yields the directory in which the scan has started."""
    root = tmp_path.resolve() / "project"
    for name in ("shop/jobs.py", "tests/helper.py"):
        (root / name).parent.mkdir(parents=True)
        (root / name).touch()
    monkeypatch.setattr(sources, "_PROJECT", str(root))
    caches = sources.normalize, sources.of_file
    for each in caches:
        each.cache_clear()
    yield root
    for each in caches:
        each.cache_clear()


@pytest.mark.parametrize(
    "name",
    [
        "",
        "<string>",
        "<frozen os>",
        "generated",
        "memory:0x7f",
        "a\0.py",
        "/a\0.py",
        "/\ud800",
        "/",
    ],
    ids=ascii,
)
def test_code_without_a_file_counts_as_a_library(project, name):
    assert (sources.normalize(name), sources.of_file(name)) == (None, Source.LIBRARY)


@pytest.mark.parametrize(
    "spelling",
    [
        "{}/tests/../shop/jobs.py",
        "{}/./shop//jobs.py",
        "/{}/shop/jobs.py",
        "{}/tests/relative/jobs.py",
        "{}/tests/absolute/jobs.py",
        "{}/tests/relative/../shop/jobs.py",
        "{}/site-packages/../shop/jobs.py",
        "shop/jobs.py",
        "./tests/../shop/jobs.py",
    ],
)
def test_all_spellings_of_a_path_are_one_file(project, monkeypatch, spelling):
    (project / "tests/relative").symlink_to("../shop")
    (project / "tests/absolute").symlink_to(project / "shop")
    monkeypatch.chdir("/")
    name, path = spelling.format(project), f"{project}/shop/jobs.py"
    assert (sources.normalize(name), sources.of_file(name)) == (path, Source.APPLICATION)
    assert sources.place(compile("", name, "exec")) == sources.place(compile("", path, "exec"))


def test_a_helper_of_the_tests_is_one_under_any_name(project, monkeypatch):
    (project / "shop/link.py").symlink_to("../tests/helper.py")
    monkeypatch.chdir(project / "tests")
    assert sources.of_file(f"{project}/shop/link.py") is Source.TEST
    assert sources.of_file("helper.py") is Source.TEST


def test_deleted_files_and_directories(project, monkeypatch):
    (project / "gone").mkdir()
    monkeypatch.chdir(project / "gone")
    (project / "gone").rmdir()
    assert sources.of_file(f"{project}/gone/jobs.py") is Source.APPLICATION
    assert sources.of_file("jobs.py") is Source.LIBRARY
    assert sources.normalize("../jobs.py") is None


def test_the_directory_of_the_project_and_a_loop_of_links_raise_no_error(project):
    (project / "loop").symlink_to("loop")
    assert sources.of_file(str(project)) is Source.APPLICATION
    assert sources.of_file(f"{project}/loop/jobs.py") is Source.LIBRARY


def test_a_package_that_is_installed_as_a_link_is_a_library(project):
    (project / "site-packages").mkdir()
    (project / "site-packages/shop").symlink_to("../shop")
    assert sources.of_file(f"{project}/site-packages/shop/jobs.py") is Source.LIBRARY


@pytest.mark.parametrize(
    "files, expected",
    [
        ("bank/jobs.py", Source.APPLICATION),
        ("src/bank/jobs.py", Source.APPLICATION),
        ("patches/bank/jobs.py", Source.LIBRARY),
        ("src/bank/other.py", Source.LIBRARY),
        ("shop/bank/jobs.py shop/__init__.py", Source.LIBRARY),
        ("bundle/bank/jobs.py bundle/bank-1.dist-info/RECORD", Source.LIBRARY),
    ],
)
def test_an_installed_file_belongs_to_the_project_that_has_its_source(project, files, expected):
    for name in ["pyproject.toml", *files.split()]:
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).touch()
    assert sources.of_file(f"{project}/.tox/lib/site-packages/bank/jobs.py") is expected


@pytest.mark.parametrize(
    "build_file, origin, installer, expected",
    [
        ('[project]\nname = "My-Bank"', "{}", "pip", Source.APPLICATION),
        ('[project]\nname = "shop"', '{"dir_info": {}}', "pip", Source.APPLICATION),
        ('[project]\nname = "shop"', '{"dir_info": {}}', "conda", Source.LIBRARY),
        ('[project]\nname = "shop"', '{"archive_info": {}}', "pip", Source.LIBRARY),
        ('[project]\nname = "shop"\n[[index]]\nname = "my-bank"', "{", "pip", Source.LIBRARY),
    ],
)
def test_an_installed_file_belongs_to_the_project_that_has_its_distribution(
    project, monkeypatch, build_file, origin, installer, expected
):
    (project / "pyproject.toml").write_text(build_file)
    packages = project / ".tox/test/site-packages"
    (metadata := packages / "my_bank-1.dist-info").mkdir(parents=True)
    (metadata / "METADATA").write_text("Name: my_bank\n")
    (metadata / "RECORD").write_text("bank/jobs.py,,\n")
    (metadata / "INSTALLER").write_text(installer)
    (metadata / "direct_url.json").write_text(origin)
    monkeypatch.syspath_prepend(packages)
    monkeypatch.setattr(sources, "_OWN_FILES", sources._own_files(str(project)))
    assert sources.of_file(f"{packages}/bank/jobs.py") is expected


def test_a_module_whose_assertions_pytest_has_rewritten_is_no_test(project, monkeypatch):
    module = types.ModuleType("jobs")
    vars(module).update({"__file__": f"{project}/shop/jobs.py", "@pytest_ar": pytest})
    monkeypatch.setitem(sys.modules, "jobs", module)
    assert sources.of_file(module.__file__) is Source.APPLICATION


def test_a_module_is_found_under_another_spelling(project, monkeypatch):
    module = types.ModuleType("initial")
    module.__file__, module.down_revision = f"{project}/tests/../shop/jobs.py", None
    monkeypatch.setitem(sys.modules, "initial", module)
    assert sources.of_file(f"{project}/shop/jobs.py") is Source.LIBRARY


def test_no_mock_of_the_test_is_called(project):
    forbidden = mock.Mock(side_effect=AssertionError)
    functions = dict.fromkeys(["access", "getcwd", "lstat", "readlink", "stat"], forbidden)
    with mock.patch.multiple(os, **functions):
        source = sources.of_file("tests/../shop/jobs.py")
    assert source is Source.APPLICATION
