"""Derives seeds and dictionaries from the repository's scenarios, tests and sources.

Usage: seeds.py DIRECTORY. Writes DIRECTORY/corpus/TARGET/* and DIRECTORY/TARGET.dict.
"""

import hashlib
import itertools
import re
import struct
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
STATEMENTS_PER_SEED = 10

# The sources whose string literals are the keywords of each target.
KEYWORDS = {
    "mysql": ["sim/sql/mysql-sqlite/src", "sim/mysql/src"],
    "postgres": ["sim/sql/postgres/src", "sim/postgres/src"],
    "scenario": ["scenarios/src", "sim/src/actor"],
    "schedule": ["scenarios/src/schedule"],
    "spec": ["scenarios/src/spec"],
    "sqlite": ["sim/sql/mysql-sqlite/src", "sim/sqlite/src"],
    "wire": ["wire/src/postgres"],
}

# A binary value of each of these types, by OID.
PARAMETERS = {
    16: b"\1",
    17: b"\xff",
    20: struct.pack("!q", 7),
    21: struct.pack("!h", 7),
    23: struct.pack("!i", 7),
    25: b"text",
    114: b"[1]",
    700: struct.pack("!f", 1.5),
    701: struct.pack("!d", 1.5),
    1007: struct.pack("!8i", 1, 1, 23, 2, 1, 4, 7, -1),
    1082: struct.pack("!i", 9000),
    1083: struct.pack("!q", 9000),
    1114: struct.pack("!q", 9000),
    1184: struct.pack("!q", 9000),
    1186: struct.pack("!qii", 1, 2, 3),
    1700: struct.pack("!6h", 2, 0, 0, 2, 12, 5000),
    2950: bytes(range(16, 0, -1)),
    3802: b'\1{"a": 1}',
}


def texts(directory, pattern):
    files = sorted((ROOT / directory).rglob(pattern))
    return [file.read_text() for file in files if file.is_file()]


def chunks(lines):
    """Splits a script into short ones, each preceded by the definitions that it seems to use."""
    for start in range(0, len(lines), STATEMENTS_PER_SEED):
        chunk = lines[start : start + STATEMENTS_PER_SEED]
        words = set(re.findall(r"\w+", " ".join(chunk).lower()))
        definition = r"(?:..)?(?:create (?:or replace |unique )?\w+|insert into) (\w+)"
        earlier = [(line, re.match(definition, line.lower())) for line in lines[:start]]
        yield [line for line, name in earlier if name and name[1] in words][:6] + chunk


def golden(dialect):
    for text in texts(f"sim/tests/scripts/{dialect}", "*"):
        sessions, lines = {}, []
        for line in text.splitlines():
            if sent := re.match(r"(\w+):( \[.*?\])?> (.*)", line):
                name = sessions.setdefault(sent[1], "abcd"[len(sessions) % 4])
                lines.append(name + ("!" if "batch" in (sent[2] or "") else ":") + sent[3])
            elif command := re.match(r"(clock|granularity|kill|continue) (\w+)", line):
                action = {"clock": "clock", "kill": "kill"}.get(command[1], "pause")
                lines.append(f"{sessions.get(command[2], 'a')}:\\{action}")
        yield from chunks(lines)


def unindented(file):
    lines = (ROOT / file).read_text().splitlines()
    return [line.removeprefix("setup ") for line in lines if re.match(r"[^\s#]", line)]


def expressions():
    """Fills in the templates of the differential tests for MySQL, MariaDB and SQLite."""
    grammar = (ROOT / "cli/tests/live/differential/grammar.rs").read_text()
    values = {"n": "2", "s": "'ab'", "d": "'2024-02-29 12:00:00'", "j": "'[1]'", "b": "1", "a": "1"}
    templates = re.findall(r'"([^"\n]*\{[nsdjba]\}[^"\n]*)"', grammar)
    literal = [re.sub(r"\{([nsdjba])\}", lambda hole: values[hole[1]], t) for t in templates]
    columns = [re.sub(r"\{([nsdj])\}|\{[ab]\}", lambda hole: hole[1] or "x", t) for t in templates]
    return [f"SELECT {e}" for e in literal] + [f"SELECT {e} FROM sample" for e in columns]


def scripts(seeds, versions):
    for lines, version in zip(seeds, itertools.cycle(versions)):
        yield "".join(f"{line}\n" for line in [f"\\version {version}", *lines])


def postgres():
    yield from golden("postgres")
    yield from chunks([f"SELECT {e}" for e in unindented("sim/tests/binder/expressions.txt")])
    yield from chunks(unindented("sim/tests/binder/statements.txt"))
    yield [f"SELECT {column}, {column}::text FROM sample ORDER BY 1" for column in "nxfsdjyir"]


def wire():
    def extended(sql, oids=(), values=(), binary=0):
        types = struct.pack(f"!h{len(oids)}i", len(oids), *oids)
        formats = struct.pack("!hh", 1, binary)
        args = b"".join(struct.pack("!i", len(value)) + value for value in values)
        bind = b"Bp\0s\0" + formats + struct.pack("!h", len(values)) + args + formats
        parse = b"Ps\0" + sql.encode() + b"\0" + types
        execute = [b"Ep\0\0\0\0\1", b"H", b"Ep\0\0\0\0\0"]
        return [parse, b"DSs\0", bind, b"DPp\0", *execute, b"CSs\0", b"S"]

    for oid, value in PARAMETERS.items():
        yield extended("SELECT $1, $1::text", [oid], [value], 1)
        yield extended("SELECT $1", [oid], [b"1"])
    yield extended("SELECT * FROM sample WHERE id > $1", [], [b"0"])
    yield [
        b"QBEGIN\0",
        *extended("SELECT * FROM sample FOR UPDATE", binary=1),
        b"=",
        b"QDELETE FROM sample\0",
        b"=",
        b"X",
    ]
    yield [
        b"^\4\xd2\x16\x2f",
        b"^\0\3\0\2user\0u\0options\0-c lock_timeout=1s\0_pq_.x\0y\0\0",
        b"QRESET ALL\0",
    ]
    yield [b"^\4\xd2\x16\x2e" + bytes(8), b"=", b"!\0\0\0\x10\0\3\0\0user\0u\0\0Q\0\0\0\5\0"]
    rows = {
        "": b"4\ta\\tb\\101\\x41\n5\t\\N\n\\.\n",
        "(FORMAT csv, HEADER, DELIMITER ',', QUOTE '\"', NULL 'x')": b'id,s\n4,"a""b"\r\n5,x\n',
        "(FORMAT binary)": b"PGCOPY\n\xff\r\n\0" + struct.pack("!iihiiih", 0, 0, 2, 4, 4, -1, -1),
    }
    for options, data in rows.items():
        copy = f"COPY sample (id, s) FROM STDIN {options}"
        yield [
            f"Q{copy}\0".encode(),
            b"d" + data,
            b"c",
            f"QCOPY sample TO STDOUT {options}\0".encode(),
        ]
        yield [*extended(copy)[:5], b"H", b"d" + data, b"fstop\0", b"S"]
    for lines in itertools.islice(postgres(), 0, None, 16):
        statements = [re.sub(r"^[a-d][:!]", "", line) for line in lines]
        *first, last = statements
        yield [f"Q{sql}\0".encode() for sql in first] + extended(last, binary=1)


def specs():
    """Yields the spec files, and the scripts for PostgreSQL as specs with one permutation."""
    yield from texts("sim/tests", "*.spec") + texts("cli/tests", "*.spec")
    for lines in itertools.islice(golden("postgres"), 0, None, 16):
        steps = sorted((line[0], number, line[2:]) for number, line in enumerate(lines))
        text = ""
        for session, own in itertools.groupby(steps, lambda step: step[0]):
            text += f"session {session}\n" + "".join(
                f"step s{n} {{ {sql} }}\n" for _, n, sql in own
            )
        yield text + "permutation " + " ".join(f"s{n}" for n in range(len(lines))) + "\n"


def blocks(language):
    return [
        b for t in texts("docs", "*.md") for b in re.findall(f"```{language}\n(.*?)```", t, re.S)
    ]


def seeds():
    scenarios = texts("scenarios", "*.toml") + texts("cli/tests", "*.toml") + blocks("toml")
    mysql = [*golden("mysql"), *chunks(expressions())]
    mariadb = [*golden("mariadb"), *chunks(expressions())]
    return {
        "mysql": [*scripts(mysql, [0]), *scripts(mariadb, [1, 2])],
        "postgres": scripts(postgres(), range(4)),
        "scenario": [re.sub(r"(?m)^\s*#.*\n", "", text) for text in scenarios],
        "schedule": texts("scenarios", "*.schedule")
        + texts("real", "*.schedule")
        + blocks("schedule"),
        "spec": specs(),
        "sqlite": scripts([*golden("sqlite"), *chunks(expressions())], [0]),
        "wire": [b"".join(m.replace(b"\n", b"\x1e") + b"\n" for m in seed) for seed in wire()],
    }


def main(directory):
    for target, inputs in seeds().items():
        corpus = directory / "corpus" / target
        corpus.mkdir(parents=True, exist_ok=True)
        regressions = [file.read_bytes() for file in (ROOT / "xtask/fuzz/regressions" / target).glob("*")]
        for seed in [*inputs, *regressions]:
            data = seed.encode() if isinstance(seed, str) else seed
            (corpus / hashlib.sha1(data).hexdigest()).write_bytes(data)
        sources = "".join(text for source in KEYWORDS[target] for text in texts(source, "*.rs"))
        words = sorted(set(re.findall(r'"([A-Za-z][A-Za-z0-9_-]{1,30})"', sources)))
        # libFuzzer rejects an empty dictionary.
        entries = [
            '"\\xff\\xff\\xff\\x7f"',
            *(f'" {word} "' for word in words),
            *(f'"{word}"' for word in words),
        ]
        (directory / f"{target}.dict").write_text("".join(f"{entry}\n" for entry in entries))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
