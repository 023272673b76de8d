"""Installs the projects from their packages."""

import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

PROJECTS = Path(__file__).resolve().parent / "projects"


def install(name: str, project: dict[str, Any], directory: Path) -> Path:
    """Installs a project in a directory, unless it is there, and returns where its commands run."""
    own_files = PROJECTS / name
    work = directory / "work"
    stamp = directory / "installed"
    pins = fingerprint(project, own_files)
    if not stamp.exists() or stamp.read_text() != pins:
        print(f"{name}: installing", file=sys.stderr)
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        if "source" in project:
            install_python(project["source"], own_files / "requirements.txt", directory, work)
        else:
            work.mkdir()
            install_debian(project.get("install", []), project.get("unpack", []), work)
            install_npm(own_files, work)
        stamp.write_text(pins)
    if "source" not in project:
        shutil.copytree(own_files, work, dirs_exist_ok=True)
    return work


def fingerprint(project: dict[str, Any], own_files: Path) -> str:
    """Returns a text that changes with the packages of a project."""
    digest = hashlib.sha256(
        repr([project.get(k) for k in ("source", "install", "unpack")]).encode()
    )
    for lock_file in (own_files / "requirements.txt", own_files / "package-lock.json"):
        if lock_file.exists():
            digest.update(lock_file.read_bytes())
    return digest.hexdigest()


def run(*command: object, cwd: Path | None = None) -> None:
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    environment.pop("PYTHONPATH", None)
    words = [str(word) for word in command]
    subprocess.run(words, cwd=cwd, env=environment, stdout=sys.stderr, check=True)


def install_python(source: str, requirements: Path, directory: Path, work: Path) -> None:
    """Creates a virtual environment, and unpacks the source distribution, which has the tests."""
    if sys.version_info >= (3, 13):
        sys.exit("The pinned projects need Python 3.11, or 3.12 for guards.py. Use that version.")
    run(sys.executable, "-m", "venv", directory / "venv")
    pip = [directory / "venv/bin/pip", "--quiet"]
    run(*pip, "install", "--no-deps", "--no-compile", "--requirement", requirements)
    package = source.partition("==")[0]
    run(*pip, "download", "--no-deps", "--no-binary", package, "--dest", directory, source)
    (archive,) = directory.glob("*.tar.gz")
    run("tar", "--extract", "--no-same-owner", "--file", archive, cwd=directory)
    (directory / archive.name.removesuffix(".tar.gz")).rename(work)


def install_debian(installed: list[str], unpacked: list[str], work: Path) -> None:
    if installed:
        # Otherwise Redmine's package creates a database of its own.
        answer = "redmine redmine/instances/default/dbconfig-install boolean false"
        subprocess.run(["debconf-set-selections"], input=answer, text=True, check=True)
        run("apt-get", "update", "-qq")
        run("apt-get", "install", "-qq", "--no-install-recommends", *installed)
    if unpacked:
        run("apt-get", "download", "-qq", *unpacked, cwd=work)
    for package in work.glob("*.deb"):
        run("dpkg-deb", "--extract", package, work)
    # A link to another package is relative to the root of the system.
    for link in [path for path in work.rglob("*") if path.is_symlink() and not path.exists()]:
        target = os.path.normpath(Path("/") / link.parent.relative_to(work) / link.readlink())
        link.unlink()
        if Path(target).exists():
            link.symlink_to(target)


def install_npm(own_files: Path, work: Path) -> None:
    if (own_files / "package-lock.json").exists():
        shutil.copytree(own_files, work, dirs_exist_ok=True)
        run("npm", "ci", "--silent", "--ignore-scripts", "--no-audit", "--no-fund", cwd=work)
