"""Runs the examples in the README and the guides. CONTRIBUTING.md describes the conventions.

The test is in this package because many of the examples start Python programs.
``TRYCMD=overwrite`` replaces the output that a document shows with the actual output.
"""

import ast
import difflib
import functools
import importlib.metadata
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import pytest
from prerequisites import require

from rowlock import Explorer, find_binary

ROOT = Path(__file__).resolve().parents[3]
# No pattern may match model/claims/README.md, whose Rust blocks are doctests of that crate.
PATTERNS = ["README.md", "CONTRIBUTING.md", "docs/**/*.md", "*/README.md", "examples/*/README.md"]
PATTERNS += ["packages/*/README.md", "xtask/*/README.md"]
# The tests that generate these pages compare them with the code.
GENERATED = {"docs/reference/cli.md", "docs/reference/keys.md"}
DOCUMENTS = sorted({str(f.relative_to(ROOT)) for p in PATTERNS for f in ROOT.glob(p)} - GENERATED)
OVERWRITE = os.environ.get("TRYCMD") == "overwrite"
RUN_SLOW = os.environ.get("ROWLOCK_SLOW_DOCS", "0") != "0"

FENCE = re.compile(r"^( *)```(\S*).*\n((?:.*\n)*?)\1```$", re.MULTILINE)
INSTALLATION = re.compile(r"\./test|\./provision|(\S*pip|npm|cargo) install|python3 -m venv")
# This needs the reader's own database. Its output is in docs/examples.
DUMP = re.compile(r"pg_dump .*> schema\.sql$")
CARGO_RUN = re.compile(r"^cargo run (--release )?-p rowlock-cli --")

# The parts of the output that depend on the machine, or on how much work fits into a budget.
VARIABLE = [
    (re.compile(r" *\b\d+(\.\d+)? ?m?s\b"), " [time]"),
    (re.compile(r"\b\d[\d,]* random runs?\b"), "[random runs]"),
    (re.compile(r"\b(PostgreSQL|MySQL|MariaDB) \d+(\.\d+)+"), r"\1 [version]"),
]


@dataclass
class Block:
    """A fenced code block."""

    language: str
    text: str
    indent: str
    span: tuple[int, int]
    line: int
    introduction: str
    """The paragraph before the block, on one line."""

    def directive(self, name):
        """Returns the value of ``<!-- name: value -->`` in the introduction."""
        found = re.search(rf"<!-- {name}: (.+?) -->", self.introduction)
        return found and found[1]


def blocks(markdown):
    for fence in FENCE.finditer(markdown):
        indent, language, text = fence.groups()
        before = markdown[: fence.start()]
        yield Block(
            language=language,
            text=re.sub(f"(?m)^{indent}", "", text),
            indent=indent,
            span=fence.span(3),
            line=before.count("\n") + 1,
            introduction=" ".join(before.rstrip().rpartition("\n\n")[2].split()),
        )


def commands(text):
    """Returns each command of a shell block, with its prompt, and the output shown after it."""
    prompt = r"\$ " if re.search(r"(?m)^\$ ", text) else r"(?=[^\s#])"
    parts = re.split(rf"(?m)^({prompt}(?:.*\\\n)*.*\n)", text)
    assert re.fullmatch(r"(#.*\n)*", parts[0]), "the block starts with output, not with a command"
    return list(zip(parts[1::2], parts[2::2], strict=True))


def normalize(output):
    for pattern, replacement in VARIABLE:
        output = pattern.sub(replacement, output)
    return "".join(line.rstrip() + "\n" for line in output.strip("\n").splitlines())


def as_pattern(shown):
    """Returns a regular expression for shown output, in which a line ``...`` omits any lines."""
    lines = normalize(shown).splitlines(keepends=True)
    return "".join(r"(?:.*\n)*" if line.strip() == "..." else re.escape(line) for line in lines)


def closest_excerpt(shown, actual):
    """Returns the lines of ``actual`` that are most similar to ``shown``."""
    lines, count = actual.splitlines(keepends=True), shown.count("\n")
    excerpts = ["".join(lines[start : start + count]) for start in range(len(lines))]
    return max(excerpts, key=lambda text: difflib.SequenceMatcher(None, shown, text, False).ratio())


def fail_with_diff(shown, actual):
    diff = difflib.unified_diff(shown.splitlines(), actual.splitlines(), "shown", "actual")
    raise AssertionError("\n".join(line.rstrip() for line in diff))


class Sandbox:
    """A working directory with the files that a document refers to."""

    def __init__(self, directory, document):
        self.directory = directory / "work"
        self.is_readme = document == "README.md"
        is_example = document.startswith("examples/")
        source = (ROOT / document).parent if is_example else ROOT / "docs/examples"
        # The README's commands run in the root of the clone, so they must name each file's path.
        copy = self.directory / "docs/examples" if self.is_readme else self.directory
        shutil.copytree(source, copy, ignore=shutil.ignore_patterns("node_modules"))
        for name in ["examples", "scenarios", *([] if self.is_readme else ["docs"])]:
            (self.directory / name).symlink_to(ROOT / name)
        (directory / "rowlock").symlink_to(find_binary())
        path = [str(directory), str(Path(sys.executable).parent), os.environ["PATH"]]
        self.environment = os.environ | {"PATH": os.pathsep.join(path), "NO_COLOR": "1"}
        # Whether a command prints lines of progress depends on the speed of the machine.
        self.environment["ROWLOCK_TEST_NO_PROGRESS_LINES"] = "1"
        # The reader's pytest loads the installed plugins, but has neither pytest-xdist nor
        # pytest-timeout. It keeps no cache, since `cd examples` leads into the repository itself.
        self.environment["PYTEST_ADDOPTS"] = "-p no:xdist -p no:timeout -p no:cacheprovider"
        if not importlib.metadata.entry_points(group="pytest11", name="rowlock"):
            self.environment["PYTEST_PLUGINS"] = "rowlock.pytest_plugin"
        for name in ["COLUMNS", "DATABASE_URL", "GITHUB_ACTIONS", "PYTEST_DISABLE_PLUGIN_AUTOLOAD"]:
            self.environment.pop(name, None)
        self.runs_slow_blocks = RUN_SLOW
        if self.is_readme:
            self.use_defaults()

    def use_defaults(self):
        """Turns on real servers and fixes, which a reader has but conftest.py turns off."""
        for name in ["ROWLOCK_FIXES", "ROWLOCK_REAL_SERVER"]:
            self.environment.pop(name, None)

    def runs(self, block):
        """Returns whether the commands of a block are run, rather than only checked."""
        if block.directive("not run"):
            return False
        return self.runs_slow_blocks or not block.directive("slow")

    def execute(self, command, directory=None):
        """Returns the exit code and the output of a shell command."""
        assert not re.search(r"> *[~/]", command), "the command writes outside its directory"
        result = subprocess.run(
            ["bash", "-o", "pipefail", "-c", command],
            cwd=directory or self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        output = result.stdout.replace(f"{self.directory}/", "")
        return result.returncode, output.replace(tempfile.gettempdir(), "/tmp")

    def run(self, command, shown=""):
        """Returns the output of a command that succeeds, finds a race, or fails as shown."""
        status, output = self.execute(command)
        require(status != 4, f"`{command}` has found no server: {output}")
        expected = {
            0: True,
            1: "violated" in output or "rowlock accept" in output or ">" in command,
            2: "error" in shown,
            3: bool(shown.strip()),
        }
        assert expected.get(status), f"`{command}` exited with {status}:\n{output}"
        return output

    def succeed(self, command, directory=None):
        status, output = self.execute(command, directory)
        assert status == 0, f"`{command}` exited with {status}:\n{output}"

    def check_arguments(self, command):
        """Checks a command without running it."""
        lexer = shlex.shlex(command.replace("\\\n", " "), posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = list(lexer)
        for start, word in enumerate(words):
            rest = [*words[start + 1 :], "--"]
            arguments = rest[: next(i for i, w in enumerate(rest) if w == "--" or w[:1] in "&|<>")]
            if word == "cargo":
                check_cargo_arguments(arguments)
            elif word == "rowlock" and words[start - 1 : start] != ["-p"]:
                # The arguments before `--help` are parsed, and must be valid.
                self.succeed(shlex.join(["rowlock", *arguments, "--help"]))
            elif re.match(r"(benches|examples|python|scenarios|sim)/", word):
                assert any(ROOT.glob(word)), f"{word} does not exist"


@functools.cache
def cargo_targets():
    """Returns the targets of each package, as pairs such as ``("--test", "cli")``."""
    command = ["cargo", "metadata", "--no-deps", "--offline", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    return {p["name"]: {(f"--{t['kind'][0]}", t["name"]) for t in p["targets"]} for p in packages}


def check_cargo_arguments(arguments):
    options = dict(zip(arguments, arguments[1:], strict=False))
    packages = [options["-p"]] if "-p" in options else cargo_targets()
    targets = set().union(*(cargo_targets()[package] for package in packages))
    for option in options.keys() & {"--bench", "--example", "--test"}:
        assert (option, options[option]) in targets, f"there is no {option} {options[option]}"


def check_shell(block, sandbox):
    """Runs the commands of a block, and returns the block with up-to-date output."""
    text, position = block.text, 0
    for line, shown in commands(block.text):
        position = text.index(line + shown, position) + len(line)
        command = CARGO_RUN.sub("rowlock", line.removeprefix("$ ").strip())
        if INSTALLATION.match(command) or DUMP.match(command):
            pass
        elif directory := re.fullmatch(r"cd (examples/\S+)", command):
            sandbox.directory = ROOT / directory[1]
            assert sandbox.directory.is_dir(), f"{directory[1]} does not exist"
        elif sandbox.is_readme and sandbox.runs(block) and command.startswith("cargo "):
            # Cargo needs the whole workspace, and writes only to its target directory.
            sandbox.succeed(command, ROOT)
        elif not sandbox.runs(block) or re.match(r"(\w+=\S+[\s\\]+)*cargo ", command):
            sandbox.check_arguments(command)
        else:
            actual = sandbox.run(command, shown)
            is_shown = line.startswith("$ ") and shown.strip()
            if is_shown and not re.fullmatch(as_pattern(shown), normalize(actual)):
                if not OVERWRITE:
                    fail_with_diff(shown, actual)
                if inner := re.fullmatch(r"\.\.\.\n((?:.*\n)+)\.\.\.\n", shown):
                    actual = f"...\n{closest_excerpt(inner[1], actual)}...\n"
                text = text[:position] + actual + text[position + len(shown) :]
    return text


def check_excerpt(block, command, sandbox):
    """Checks that a block is part of a command's output, and returns it up to date."""
    if not sandbox.runs(block):
        sandbox.check_arguments(command)
        return block.text
    actual = sandbox.run(command, block.text)
    shown, whole = (re.sub(r"(?m)^ +", "", text) for text in (block.text, actual))
    if re.search(as_pattern(shown), normalize(whole)):
        return block.text
    if not OVERWRITE:
        fail_with_diff(block.text, actual)
    return closest_excerpt(block.text, actual)


def check_toml(block, sandbox):
    is_list_of_steps = block.text.startswith("{")
    table = tomllib.loads(f"step = [\n{block.text}]" if is_list_of_steps else block.text)
    if "title" not in table:
        return
    (sandbox.directory / "example.toml").write_text(block.text)
    if block.directive("not run"):
        sandbox.succeed("rowlock list example.toml")
    elif "expect" in table:
        sandbox.succeed("rowlock check --allow-programs example.toml")
    else:
        sandbox.run("rowlock check --allow-programs example.toml")


def check_python(block):
    """Checks the syntax of a block, and that the methods that it calls on the fixture exist."""
    for node in ast.walk(ast.parse(block.text)):
        if isinstance(node, ast.Attribute) and ast.unparse(node).startswith("rowlock."):
            assert hasattr(Explorer, node.attr), f"the fixture has no method {node.attr}"


def check_block(block, sandbox):
    """Checks a block, and returns the text that it should have."""
    saved = re.search(r"\b([Ss]ave|[Aa]ppend)\b[^.]*? (?:as|to) `([\w./-]+)`", block.introduction)
    if saved:
        file = sandbox.directory / saved[2]
        file.parent.mkdir(parents=True, exist_ok=True)
        previous = file.read_text() if saved[1].lower() == "append" else ""
        file.write_text(previous + block.text)

    if block.directive("slow"):
        sandbox.use_defaults()

    if command := block.directive("output of"):
        return check_excerpt(block, command, sandbox)
    match block.language:
        case "console" | "sh":
            return check_shell(block, sandbox)
        case "toml":
            check_toml(block, sandbox)
        case "schedule":
            (sandbox.directory / "example.schedule").write_text(block.text)
            sandbox.succeed("rowlock show example.schedule")
        case "python":
            check_python(block)
        case "json":
            json.loads(block.text)
        case "xml":
            ElementTree.fromstring(block.text)
        case "yaml":
            for command in re.findall(r"(?:run:|-) (rowlock .*)", block.text):
                sandbox.check_arguments(command)
        case _:
            assert saved or block.directive("not run"), "nothing checks this block"
    return block.text


def documents_with_examples():
    for document in DOCUMENTS:
        text = (ROOT / document).read_text()
        # The stub has a fixed port, so the documents that start it must not run at the same time.
        marks = [pytest.mark.xdist_group("payment_stub")] if "payment_stub.py" in text else []
        if "```" in text:
            yield pytest.param(document, marks=marks)


@pytest.mark.parametrize("document", list(documents_with_examples()))
def test_examples(document, tmp_path, request):
    if document == "README.md":
        # Its replay and its benchmark need a server.
        request.getfixturevalue("real_server")
    file = ROOT / document
    markdown = file.read_text()
    sandbox = Sandbox(tmp_path, document)
    problems, updates = [], []
    for block in blocks(markdown):
        # `cargo test --doc -p rowlock` runs these.
        if document == "README.md" and block.language == "rust":
            continue
        try:
            if (text := check_block(block, sandbox)) != block.text:
                updates.append((block.span, re.sub(r"(?m)^(?=.)", block.indent, text)))
        except (AssertionError, KeyError, SyntaxError, ValueError) as error:
            message = str(error).partition("\nassert ")[0]
            problems.append(f"{document}:{block.line}: {message}")
    if OVERWRITE and updates:
        for (start, end), text in reversed(updates):
            markdown = markdown[:start] + text + markdown[end:]
        file.write_text(markdown)
    if problems:
        pytest.fail("\n\n".join(problems), pytrace=False)


def test_no_command_of_the_readme_is_exempt_from_running():
    readme = (ROOT / "README.md").read_text()
    for reason in filter(None, (block.directive("not run") for block in blocks(readme))):
        check = re.search(r"\.ci/deep ([\w-]+)", reason)
        assert check and f"check_{check[1]}()" in (ROOT / ".ci/deep").read_text(), reason
    # A command inside a sentence is in no block, so nothing would run it.
    assert not re.findall(r"`(?:rowlock|pytest|python|pip|\./\w+) [^`]+`", FENCE.sub("", readme))


def test_a_command_of_the_readme_must_run_in_the_root_of_the_clone(tmp_path):
    sandbox = Sandbox(tmp_path, "README.md")
    sandbox.succeed("rowlock list docs/examples/job.toml")
    with pytest.raises(AssertionError):
        sandbox.succeed("rowlock list job.toml")


@pytest.mark.usefixtures("real_server")
def test_the_first_scan_of_the_guide_runs_although_it_is_slow(tmp_path):
    """Without this test, only the slow examples would scan a whole Django project."""
    document = "docs/scan.md"
    sandbox = Sandbox(tmp_path, document)
    sandbox.runs_slow_blocks = True
    scan = next(b for b in blocks((ROOT / document).read_text()) if b.directive("output of"))
    check_block(scan, sandbox)


def test_the_first_test_of_the_python_guide_fails_until_the_row_is_locked(rowlock):
    guide = blocks((ROOT / "packages/python/README.md").read_text())
    claim, test = [block.text for block in guide if block.language == "python"][:2]

    def run(source, explorer):
        names = {}
        exec("import psycopg\n" + source, names)
        names["test_a_job_runs_once"](explorer)

    with pytest.raises(AssertionError, match="a job runs twice"):
        run(claim + test, rowlock)
    run(claim.replace("LIMIT 1", "LIMIT 1 FOR UPDATE SKIP LOCKED") + test, Explorer())


@pytest.mark.parametrize(
    "language, text",
    [
        ("console", "$ rowlock --version\nrowlock 0.0.0\n"),
        ("console", "$ rowlock check missing.toml\n"),
        ("console", "$ cargo test -p rowlock-cli --test missing\n"),
        ("console", "$ cd examples/missing\n"),
        ("yaml", "- run: rowlock check job.toml --format missing\n"),
        ("toml", "title = 'no databases'\n"),
        ("text", "output of no command\n"),
    ],
)
def test_a_wrong_example_is_rejected(language, text, tmp_path, monkeypatch):
    monkeypatch.setitem(globals(), "OVERWRITE", False)
    [block] = blocks(f"```{language}\n{text}```\n")
    with pytest.raises(AssertionError):
        check_block(block, Sandbox(tmp_path, "docs/workers.md"))
