//! The grammars for random expressions on each database product.
//!
//! A template is SQL text with placeholders. The letter in a placeholder gives its usual type: `n`
//! for a number, `s` for a string, `d` for a date or time, `j` for a JSON document, `b` for a
//! predicate and `a` for any type. One placeholder in eight is filled with an arbitrary type, to
//! exercise conversions.

use super::rng::Rng;

/// An expression: a template with its placeholders filled.
pub(crate) struct Tree {
    pub(crate) template: &'static str,
    pub(crate) parts: Vec<Tree>,
}

impl Tree {
    pub(crate) fn text(&self) -> String {
        let mut out = String::new();
        let mut parts = self.parts.iter();
        let mut rest = self.template;
        while let Some(placeholder) = rest
            .find('{')
            .filter(|i| rest.as_bytes().get(i + 2) == Some(&b'}'))
        {
            out.push_str(&rest[..placeholder]);
            if let Some(part) = parts.next() {
                out.push_str(&part.text());
            }
            rest = &rest[placeholder + 3..];
        }
        out.push_str(rest);
        out
    }
}

/// The leaves and templates of one type.
pub(crate) struct Family {
    letter: u8,
    leaves: &'static [&'static str],
    templates: &'static [&'static str],
}

/// The expression grammar of one database product.
pub(crate) struct Grammar {
    pub(crate) setup: &'static str,
    families: &'static [Family],
    /// Query templates, in which `{e}` is replaced by the expression.
    pub(crate) queries: &'static [&'static str],
}

impl Grammar {
    pub(crate) fn expression(&self, rng: &mut Rng) -> Tree {
        let depth = 1 + rng.below(3) as u32;
        self.tree(rng, b'a', depth)
    }

    fn tree(&self, rng: &mut Rng, letter: u8, depth: u32) -> Tree {
        let anything = letter == b'a' || rng.below(8) == 0;
        let family = match self.families.iter().find(|family| family.letter == letter) {
            Some(family) if !anything => family,
            _ => &self.families[rng.below(self.families.len())],
        };
        if depth == 0 || family.templates.is_empty() || rng.below(6) == 0 {
            return Tree {
                template: family.leaves[rng.below(family.leaves.len())],
                parts: Vec::new(),
            };
        }
        let template = family.templates[rng.below(family.templates.len())];
        let mut parts = Vec::new();
        let bytes = template.as_bytes();
        for i in 0..bytes.len() {
            if bytes[i] == b'{' && bytes.get(i + 2) == Some(&b'}') {
                parts.push(self.tree(rng, bytes[i + 1], depth - 1));
            }
        }
        Tree { template, parts }
    }
}

/// PostgreSQL converts few types implicitly, so most ill-typed expressions compare error codes. Text
/// is limited to lowercase letters and digits, whose order is the same in every collation.
pub(crate) const POSTGRES: Grammar = Grammar {
    setup: "CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy'); \
        CREATE TABLE t (id int PRIMARY KEY, si smallint, i int, b bigint, d numeric(8,2), \
        f float8, v varchar(10), x text, ok boolean, dt date, ts timestamp, tz timestamptz, \
        iv interval, j jsonb, l int[], u uuid, m mood); \
        INSERT INTO t VALUES \
        (1, 1, 1, 10, 1.50, 0.5, 'abc', 'xyz', true, '2026-11-30', '2026-11-30 12:00:01', \
         '2026-11-30 12:00:01.123456+00', '90 minutes', '{\"a\": 1, \"b\": [1, 2]}', '{1,2}', \
         '00000000-0000-4000-8000-000000000001', 'happy'), \
        (2, 300, -7, 3000000000, 12.25, 100, '12', '', false, '2024-02-29', \
         '2024-02-29 23:59:59.5', '2024-02-29 23:59:59+02', '1 day', '[1, \"x\"]', '{}', \
         'ffffffff-0000-4000-8000-000000000002', 'sad'), \
        (3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, \
         NULL, NULL), \
        (4, -5, 0, -1, 0, -2.5, 'ab', 'b', true, '1999-12-31', '1999-12-31 00:00:00', \
         '1999-12-31 00:00:00+00', '-30 seconds', '\"s\"', '{3,NULL}', \
         '00000000-0000-4000-8000-000000000001', 'ok')",
    families: &[
        Family {
            letter: b'n',
            leaves: &[
                "si",
                "i",
                "b",
                "d",
                "f",
                "0",
                "1",
                "(-2)",
                "3",
                "0.5",
                "2.25",
                "NULL",
                "2147483647",
                "12345678901",
            ],
            templates: &[
                "({n} + {n})",
                "({n} - {n})",
                "({n} * {n})",
                "({n} / {n})",
                "({n} % {n})",
                "(- {n})",
                "abs({n})",
                "round({n})",
                "round({n}, 1)",
                "floor({n})",
                "ceil({n})",
                "coalesce({n}, {n})",
                "nullif({n}, {n})",
                "greatest({n}, {n})",
                "least({n}, {n}, {n})",
                "length({s})",
                "strpos({s}, {s})",
                "CAST({n} AS int)",
                "CAST({n} AS bigint)",
                "CAST({n} AS numeric(10,2))",
                "CAST({n} AS float8)",
                "extract(epoch FROM {d})",
                "extract(year FROM {d})",
                "cardinality(l)",
                "l[1]",
                "CASE WHEN {b} THEN {n} ELSE {n} END",
                "(SELECT max({n} + w.i) FROM t w)",
            ],
        },
        Family {
            letter: b's',
            leaves: &["v", "x", "'abc'", "'12'", "''", "'b'", "m::text", "u::text"],
            templates: &[
                "({s} || {s})",
                "({s} || {n})",
                "concat({s}, {a})",
                "concat_ws('z', {s}, {a})",
                "lower({s})",
                "left({s}, 2)",
                "substring({s} FROM 2)",
                "substr({s}, 1, 2)",
                "trim({s})",
                "replace({s}, 'a', 'bb')",
                "split_part({s}, 'b', 1)",
                "md5({s})",
                "coalesce({s}, {s})",
                "nullif({s}, {s})",
                "CAST({a} AS text)",
                "CAST({s} AS varchar(2))",
                "({j} ->> 'a')",
                "jsonb_typeof({j})",
            ],
        },
        Family {
            letter: b'd',
            leaves: &[
                "dt",
                "ts",
                "tz",
                "DATE '2026-01-31'",
                "TIMESTAMP '2026-01-31 10:00:00'",
            ],
            templates: &[
                "({d} + iv)",
                "({d} + INTERVAL '1 month')",
                "({d} - INTERVAL '90 minutes')",
                "({d} + si * INTERVAL '1 second')",
                "({d} + make_interval(secs => {n}))",
                "({d} + ({d} - {d}))",
                "date_trunc('hour', {d})",
                "({d} AT TIME ZONE 'UTC')",
                "CAST({d} AS date)",
                "CAST({d} AS timestamp(0))",
                "CAST({d} AS timestamptz)",
                "coalesce({d}, {d})",
                "least({d}, {d})",
            ],
        },
        Family {
            letter: b'j',
            leaves: &["j", "'{\"a\": 1, \"b\": [1, 2]}'::jsonb", "'[1, 2]'::jsonb"],
            templates: &[
                "({j} -> 'b')",
                "({j} -> 1)",
                "({j} || {j})",
                "({j} - 'a')",
                "jsonb_build_object('k', {n}, 'l', {j})",
                "jsonb_build_array({n}, {s})",
                "jsonb_set({j}, ARRAY['a'], {j})",
                "to_jsonb({n})",
                "coalesce({j}, {j})",
            ],
        },
        Family {
            letter: b'b',
            leaves: &["TRUE", "FALSE", "ok", "NULL", "(i = 1)", "(m > 'sad')"],
            templates: &[
                "({n} = {n})",
                "({s} = {s})",
                "({d} = {d})",
                "({n} <> {n})",
                "({n} < {n})",
                "({d} <= {d})",
                "({s} > {s})",
                "({n} IS DISTINCT FROM {n})",
                "({b} AND {b})",
                "({b} OR {b})",
                "(NOT {b})",
                "({n} BETWEEN {n} AND {n})",
                "({n} IN ({n}, {n}))",
                "({s} NOT IN ({s}, {s}))",
                "({n} = ANY (l))",
                "({a} IS NULL)",
                "({b} IS NOT FALSE)",
                "({s} LIKE '%b_')",
                "({s} ILIKE {s})",
                "({s} ~ '^a')",
                "({j} @> {j})",
                "({j} ? 'a')",
                "(({n}, {s}) < ({n}, {s}))",
                "EXISTS (SELECT 1 FROM t w WHERE w.i = {n})",
                "({n} NOT IN (SELECT i FROM t w))",
            ],
        },
    ],
    queries: &[
        "SELECT {e} FROM t ORDER BY id",
        "SELECT {e} FROM t ORDER BY id",
        "SELECT {e} FROM t ORDER BY id",
        "SELECT id FROM t WHERE {e} IS NOT NULL ORDER BY id",
        "SELECT id FROM t ORDER BY coalesce({e}), id",
        "SELECT count({e}), count(DISTINCT {e}) FROM t",
    ],
};

pub(crate) const SQLITE: Grammar = Grammar {
    setup: "CREATE TABLE t (i INTEGER, r REAL, x TEXT, n NUMERIC, b BLOB, d, c TEXT COLLATE NOCASE, \
        v VARCHAR(10), j TEXT); \
        INSERT INTO t VALUES \
        (1, 1.5, 'abc', '12', x'6162', NULL, 'Abc', 'q', '{\"a\":1,\"b\":[1,\"x\"]}'), \
        ('7', 2, 12, 3.5, 'b', 'x', 'ABC', 7, '[1,2.5,null]'), \
        (NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL), \
        (-3, 1e3, '1e2', 'z', 4, 0.25, ' a', '', '\"s\"');",
    families: &[
        Family {
            letter: b'n',
            leaves: &[
                "i",
                "r",
                "n",
                "d",
                "0",
                "1",
                "-2",
                "3",
                "10",
                "0.5",
                "2.0",
                "1e3",
                "NULL",
                "9223372036854775807",
            ],
            templates: &[
                "({n} + {n})",
                "({n} - {n})",
                "({n} * {n})",
                "({n} / {n})",
                "({n} % {n})",
                "({n} & {n})",
                "({n} | {n})",
                "({n} << {n})",
                "({n} >> {n})",
                "(- {n})",
                "(+ {a})",
                "(~ {n})",
                "abs({n})",
                "round({n})",
                "round({n}, 1)",
                "sign({n})",
                "length({s})",
                "instr({s}, {s})",
                "unicode({s})",
                "CAST({a} AS INTEGER)",
                "CAST({a} AS REAL)",
                "CAST({a} AS NUMERIC)",
                "json_array_length({j})",
                "json_extract({j}, '$.a')",
                "unixepoch({d})",
                "julianday({d})",
            ],
        },
        Family {
            letter: b's',
            leaves: &[
                "x", "c", "v", "'abc'", "'12'", "'1.5x'", "''", "'B'", "'a%'", "b", "x'61'",
            ],
            templates: &[
                "({s} || {a})",
                "upper({s})",
                "lower({s})",
                "substr({s}, 2)",
                "substr({s}, {n}, 2)",
                "trim({s})",
                "trim({s}, 'a')",
                "ltrim({s})",
                "replace({s}, 'a', {s})",
                "hex({a})",
                "quote({a})",
                "typeof({a})",
                "CAST({a} AS TEXT)",
                "CAST({a} AS BLOB)",
                "({s} COLLATE NOCASE)",
                "datetime({d})",
                "date({d}, '+1 day')",
                "strftime('%Y-%m-%d %H:%M', {d})",
            ],
        },
        Family {
            letter: b'd',
            leaves: &[
                "'2026-11-30'",
                "'2026-11-30 12:00:01'",
                "'2024-02-29 23:59:59.5'",
                "2460000.5",
                "'x'",
            ],
            templates: &[
                "datetime({d}, '+1 hour')",
                "date({d}, 'start of month')",
                "time({d})",
                "datetime(1000000000, 'unixepoch')",
            ],
        },
        Family {
            letter: b'j',
            leaves: &["j", "'{\"a\":1,\"b\":{\"c\":[1,2]}}'", "'[1,2]'", "'3'"],
            templates: &[
                "json({j})",
                "({j} -> '$.b')",
                "({j} -> 1)",
                "({j} ->> '$.a')",
                "({j} ->> 'b')",
                "json_extract({j}, '$')",
                "json_extract({j}, '$.b', '$.a')",
                "json_object('k', {a}, 'l', {j})",
                "json_array({a}, {a})",
                "json_set({j}, '$.a', {a})",
                "json_set({j}, '$.z', {a})",
                "json_insert({j}, '$.a', {a}, '$.q', 1)",
                "json_replace({j}, '$.a', {a})",
                "json_remove({j}, '$.a')",
                "json_type({j})",
                "json_type({j}, '$.b')",
                "json_quote({a})",
                "json_valid({a})",
            ],
        },
        Family {
            letter: b'b',
            leaves: &["TRUE", "FALSE", "i", "NULL", "1"],
            templates: &[
                "({a} = {a})",
                "({n} <> {n})",
                "({a} < {a})",
                "({n} <= {n})",
                "({a} > {a})",
                "({n} >= {n})",
                "({a} IS {a})",
                "({a} IS NOT {a})",
                "({b} AND {b})",
                "({b} OR {b})",
                "(NOT {b})",
                "({a} BETWEEN {a} AND {a})",
                "({a} NOT BETWEEN {n} AND {n})",
                "({a} IN ({a}, {a}))",
                "({a} NOT IN ({n}, {a}))",
                "({a} IS NULL)",
                "({a} NOTNULL)",
                "({s} LIKE {s})",
                "({s} NOT LIKE 'A%')",
                "({s} GLOB 'a*')",
                "({b} IS TRUE)",
                "({b} IS NOT FALSE)",
                "({a} IS NOT DISTINCT FROM {a})",
                "EXISTS (SELECT 1 FROM t u WHERE u.i = {n})",
                "({n} IN (SELECT i FROM t))",
            ],
        },
        Family {
            letter: b'a',
            leaves: &["i", "x", "NULL", "b"],
            templates: &[
                "coalesce({a}, {a})",
                "ifnull({a}, {a})",
                "nullif({a}, {a})",
                "max({a}, {a})",
                "min({a}, {a}, {a})",
                "iif({b}, {a}, {a})",
                "CASE WHEN {b} THEN {a} ELSE {a} END",
                "CASE {a} WHEN {a} THEN {a} END",
                "(SELECT max({a}) FROM t)",
                "(SELECT x FROM t WHERE i = {n})",
            ],
        },
    ],
    queries: &[
        "SELECT rowid FROM t WHERE {e}",
        "SELECT count(*), min({e}), max({e}), sum({e}) FROM t",
        "SELECT rowid FROM t ORDER BY {e}, rowid",
        "SELECT {e}, typeof({e}) FROM t",
        "SELECT {e}, count(*) FROM t GROUP BY {e} ORDER BY 1",
        "SELECT DISTINCT {e} FROM t ORDER BY 1",
    ],
};

/// Builds a grammar from the families that MySQL and MariaDB share, plus two product-specific ones.
macro_rules! mysql {
    ($json:expr, $more:expr) => {
        Grammar {
            setup: "CREATE TABLE t (id INT PRIMARY KEY, ti TINYINT, si SMALLINT, i INT, b BIGINT, \
                ui INT UNSIGNED, ub BIGINT UNSIGNED, d DECIMAL(8,2), f DOUBLE, v VARCHAR(10), \
                c CHAR(5), x TEXT, dt DATE, ts DATETIME, t6 DATETIME(6), tm TIME, j JSON); \
                INSERT INTO t VALUES \
                (1, 1, 1, 1, 10, 1, 1, 1.50, 0.5, 'abc', 'ab', 'xyz', '2026-11-30', \
                 '2026-11-30 12:00:01', '2026-11-30 12:00:01.123456', '10:11:12', \
                 '{\"a\": 1, \"b\": [1, 2]}'), \
                (2, -2, 300, -7, 3000000000, 7, 9, 12.25, 100, '12', '7', '', '2024-02-29', \
                 '2024-02-29 23:59:59', '2024-02-29 23:59:59.5', '23:00:00', '[1, \"x\"]'), \
                (3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, \
                 NULL, NULL, NULL), \
                (4, 0, -5, 0, -1, 0, 4294967296, 0, -2.5, 'ABC', 'Ab', '1.5x', '1999-12-31', \
                 '1999-12-31 00:00:00', '1999-12-31 00:00:00', '00:00:00', '\"s\"')",
            families: &[
                Family {
                    letter: b'n',
                    leaves: &[
                        "ti", "si", "i", "b", "ui", "d", "f", "0", "1", "-2", "3", "10", "0.5",
                        "2.25", "1e1", "NULL", "TRUE", "1000000", "12345678901", "ub",
                    ],
                    templates: &[
                        "({n} + {n})",
                        "({n} - {n})",
                        "({n} * {n})",
                        "({n} / {n})",
                        "({n} % {n})",
                        "({n} DIV {n})",
                        "(- {n})",
                        "({n} & {n})",
                        "({n} | {n})",
                        "ABS({n})",
                        "ROUND({n})",
                        "ROUND({n}, 1)",
                        "FLOOR({n})",
                        "CEIL({n})",
                        "SIGN({n})",
                        "TRUNCATE({n}, 1)",
                        "MOD({n}, {n})",
                        "LENGTH({s})",
                        "CHAR_LENGTH({s})",
                        "INSTR({s}, {s})",
                        "LOCATE({s}, {s})",
                        "ASCII({s})",
                        "STRCMP({s}, {s})",
                        "FIELD({s}, {s}, {s})",
                        "FIND_IN_SET({s}, 'a,b,abc')",
                        "CAST({a} AS SIGNED)",
                        "CAST({n} AS UNSIGNED)",
                        "CAST({n} AS DECIMAL(10,2))",
                        "CAST({n} AS DOUBLE)",
                        "UNIX_TIMESTAMP({d})",
                        "YEAR({d})",
                        "MONTH({d})",
                        "DAY({d})",
                        "HOUR({d})",
                        "SECOND({d})",
                        "DATEDIFF({d}, {d})",
                        "TO_DAYS({d})",
                        "DAYOFWEEK({d})",
                        "TIMESTAMPDIFF(SECOND, {d}, {d})",
                        "TIMESTAMPDIFF(MONTH, {d}, {d})",
                        "BIT_COUNT({n})",
                    ],
                },
                Family {
                    letter: b's',
                    leaves: &["v", "c", "x", "'abc'", "'12'", "''", "'B'", "'a'", "'1.5'"],
                    templates: &[
                        "CONCAT({s}, {a})",
                        "CONCAT_WS(',', {s}, {a})",
                        "UPPER({s})",
                        "LOWER({s})",
                        "LEFT({s}, 2)",
                        "RIGHT({s}, 1)",
                        "SUBSTRING({s}, 2)",
                        "SUBSTRING({s}, 1, 2)",
                        "TRIM({s})",
                        "LTRIM({s})",
                        "REPLACE({s}, 'a', 'bb')",
                        "LPAD({s}, 5, 'x')",
                        "REPEAT({s}, 2)",
                        "REVERSE({s})",
                        "CAST({a} AS CHAR)",
                        "CAST({s} AS CHAR(2))",
                        "HEX({s})",
                        "HEX(i)",
                        "ELT({n}, {s}, {s})",
                        "QUOTE({s})",
                        "SHA2({s}, 256)",
                        "DATE_FORMAT({d}, '%Y-%m-%d %H:%i:%s')",
                    ],
                },
                Family {
                    letter: b'd',
                    leaves: &["dt", "ts", "t6", "DATE'2026-01-31'", "TIMESTAMP'2026-01-31 10:00:00'"],
                    templates: &[
                        "DATE_ADD({d}, INTERVAL {n} SECOND)",
                        "DATE_SUB({d}, INTERVAL 1 DAY)",
                        "({d} + INTERVAL 1 MONTH)",
                        "({d} - INTERVAL 90 MINUTE)",
                        "DATE_ADD({d}, INTERVAL 1 MICROSECOND)",
                        "TIMESTAMPADD(HOUR, 1, {d})",
                        "DATE({d})",
                        "TIMESTAMP({d})",
                        "LAST_DAY({d})",
                        "FROM_UNIXTIME({n})",
                        "CAST({d} AS DATE)",
                        "CAST({d} AS DATETIME)",
                        "CAST({d} AS DATETIME(3))",
                        "CAST({d} AS TIME)",
                    ],
                },
                Family {
                    letter: b'b',
                    leaves: &["TRUE", "FALSE", "i", "1", "(i = 1)"],
                    templates: &[
                        "({n} = {n})",
                        "({s} = {s})",
                        "({d} = {d})",
                        "({a} = {a})",
                        "({n} <> {n})",
                        "({n} < {n})",
                        "({d} <= {d})",
                        "({s} > {s})",
                        "({n} >= {n})",
                        "({a} <=> {a})",
                        "({b} AND {b})",
                        "({b} OR {b})",
                        "({b} XOR {b})",
                        "(NOT {b})",
                        "({n} BETWEEN {n} AND {n})",
                        "({d} BETWEEN {d} AND {d})",
                        "({n} IN ({n}, {n}))",
                        "({s} NOT IN ({s}, {s}))",
                        "({a} IS NULL)",
                        "({b} IS TRUE)",
                        "({b} IS NOT FALSE)",
                        "({s} LIKE '%b_')",
                        "({s} LIKE {s})",
                        "(({n}, {s}) = ({n}, {s}))",
                        "EXISTS (SELECT 1 FROM t u WHERE u.i = {n})",
                        "({n} IN (SELECT i FROM t u))",
                        "({n} > ALL (SELECT ti FROM t u WHERE ti IS NOT NULL))",
                        "ISNULL({a})",
                        "({s} REGEXP '^a')",
                    ],
                },
                Family {
                    letter: b'a',
                    leaves: &["i", "v", "NULL", "d", "ts"],
                    templates: &[
                        "COALESCE({n}, {n})",
                        "COALESCE({s}, {s})",
                        "COALESCE({d}, {d})",
                        "COALESCE({a}, {a})",
                        "IFNULL({n}, {n})",
                        "IFNULL({a}, {a})",
                        "NULLIF({n}, {n})",
                        "NULLIF({s}, {s})",
                        "IF({b}, {n}, {n})",
                        "IF({b}, {a}, {a})",
                        "CASE WHEN {b} THEN {n} ELSE {n} END",
                        "CASE WHEN {b} THEN {a} ELSE {a} END",
                        "CASE {n} WHEN {n} THEN {s} END",
                        "GREATEST({n}, {n})",
                        "LEAST({n}, {n}, {n})",
                        "GREATEST({s}, {s})",
                        "LEAST({d}, {d})",
                        "(SELECT MAX({n}) FROM t u)",
                        "(SELECT v FROM t u WHERE u.id = 1)",
                    ],
                },
                $json,
                $more,
            ],
            queries: &[
                "SELECT id FROM t WHERE {e} ORDER BY id",
                "SELECT {e} FROM t ORDER BY id",
                "SELECT {e} FROM t ORDER BY id",
                "SELECT {e} FROM t ORDER BY id",
                "SELECT id FROM t ORDER BY {e}, id",
                "SELECT COUNT(*), MIN({e}), MAX({e}) FROM t",
                "SELECT COUNT({e}), SUM({e}), AVG({e}) FROM t",
                "SELECT DISTINCT {e} FROM t ORDER BY 1",
            ],
        }
    };
}

pub(crate) const MYSQL: Grammar = mysql!(
    Family {
        letter: b'j',
        leaves: &["j", "'{\"a\": 1, \"b\": [1, 2]}'", "'[1, 2]'"],
        templates: &[
            "(j -> '$.a')",
            "(j ->> '$.a')",
            "(j ->> '$.b[1]')",
            "JSON_EXTRACT({j}, '$.a')",
            "JSON_UNQUOTE(JSON_EXTRACT({j}, '$.b'))",
            "JSON_OBJECT('k', {a}, 'l', {j})",
            "JSON_ARRAY({n}, {s})",
            "JSON_SET({j}, '$.a', {n})",
            "JSON_SET({j}, '$.z', {s})",
            "JSON_INSERT({j}, '$.a', {n}, '$.q', 1)",
            "JSON_REPLACE({j}, '$.a', {s})",
            "JSON_REMOVE({j}, '$.a')",
            "JSON_LENGTH({j})",
            "JSON_TYPE({j})",
            "JSON_VALID({j})",
            "JSON_CONTAINS({j}, '1')",
        ],
    },
    Family {
        letter: b'?',
        leaves: &["CAST('7' AS SIGNED)"],
        templates: &["ANY_VALUE({n})"],
    }
);

pub(crate) const MARIADB: Grammar = mysql!(
    Family {
        letter: b'j',
        leaves: &["j", "'{\"a\": 1, \"b\": [1, 2]}'", "'[1, 2]'"],
        templates: &[
            "JSON_EXTRACT({j}, '$.a')",
            "JSON_UNQUOTE(JSON_EXTRACT({j}, '$.b'))",
            "JSON_OBJECT('k', {n}, 'l', {s})",
            "JSON_ARRAY({n}, {s})",
            "JSON_SET({j}, '$.a', {n})",
            "JSON_SET({j}, '$.z', {s})",
            "JSON_REPLACE({j}, '$.a', {s})",
            "JSON_REMOVE({j}, '$.a')",
            "JSON_LENGTH({j})",
            "JSON_TYPE({j})",
            "JSON_VALID({j})",
        ],
    },
    Family {
        letter: b'?',
        leaves: &["CAST('7' AS SIGNED)"],
        templates: &["NVL({n}, {n})"],
    }
);
