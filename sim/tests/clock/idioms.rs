//! The ways in which each server's SQL can test the age of a timestamp.

/// A server's schema and its expressions for time.
pub(super) struct Server {
    pub(super) name: &'static str,
    /// Creates the table `job` with one row, whose timestamps `a` and `b` are the current time.
    pub(super) setup: &'static str,
    pub(super) now: &'static str,
    /// The time `SECS` seconds from now.
    pub(super) later: &'static str,
    /// The age of `a` in whole seconds.
    pub(super) age: &'static str,
    /// Tests of whether the column `COL` is more than `SECS` seconds old.
    pub(super) idioms: &'static [&'static str],
}

/// Fills in the placeholders of an idiom.
pub(super) fn older(idiom: &str, column: &str, seconds: u64) -> String {
    idiom
        .replace("COL", column)
        .replace("SECS", &seconds.to_string())
}

pub(super) const SERVERS: [Server; 3] = [
    Server {
        name: "postgres",
        setup: "CREATE TABLE job (id int PRIMARY KEY, n bigint DEFAULT 0, unit int DEFAULT 1,
                    a timestamptz, b timestamptz);
                CREATE FUNCTION is_old(since timestamptz, seconds int) RETURNS boolean
                    LANGUAGE plpgsql AS $$
                    BEGIN RETURN since + make_interval(secs => seconds) < now(); END $$;
                CREATE VIEW ages AS SELECT now() - a AS of_a, now() - b AS of_b FROM job;
                INSERT INTO job (id, a, b) VALUES (1, now(), now());",
        now: "now()",
        later: "now() + interval 'SECS seconds'",
        age: "floor(extract(epoch FROM now() - a))::int",
        idioms: &[
            "COL < now() - interval 'SECS seconds'",
            "extract(epoch FROM now() - COL) > SECS",
            "COL + interval 'SECS seconds' <= clock_timestamp()",
            "extract(epoch FROM now())::bigint > extract(epoch FROM COL)::bigint + SECS",
            "age(now(), COL) > interval 'SECS seconds'",
            "COL + SECS * unit * interval '1 second' < now()",
            "date_trunc('second', now()) > COL + interval 'SECS seconds'",
            "date_part('second', now() - COL) > SECS",
            "(COL AT TIME ZONE 'utc') < (now() AT TIME ZONE 'utc') - interval 'SECS seconds'",
            "is_old(COL, SECS)",
            "(SELECT of_COL FROM ages) > interval 'SECS seconds'",
            "(SELECT max(COL) FROM job) < now() - interval 'SECS seconds'",
            "COL + interval 'SECS seconds' < :now",
        ],
    },
    Server {
        name: "mysql",
        setup: "CREATE TABLE job (id int PRIMARY KEY, n bigint DEFAULT 0, unit int DEFAULT 1,
                    a datetime, b datetime);
                INSERT INTO job (id, a, b) VALUES (1, now(), now());",
        now: "now()",
        later: "now() + INTERVAL SECS SECOND",
        age: "timestampdiff(SECOND, a, now())",
        idioms: &[
            "COL < now() - INTERVAL SECS SECOND",
            "COL + INTERVAL SECS SECOND <= now(6)",
            "timestampdiff(SECOND, COL, now()) > SECS",
            "unix_timestamp() - unix_timestamp(COL) >= SECS",
            "date_add(COL, INTERVAL SECS * unit SECOND) < now()",
            "COL + INTERVAL SECS SECOND < :now",
        ],
    },
    Server {
        name: "sqlite",
        setup: "CREATE TABLE job (id int PRIMARY KEY, n bigint DEFAULT 0, unit int DEFAULT 1,
                    a text, b text);
                INSERT INTO job (id, a, b) VALUES (1, datetime('now'), datetime('now'));",
        now: "datetime('now')",
        later: "datetime('now', '+SECS seconds')",
        age: "unixepoch() - unixepoch(a)",
        idioms: &[
            "COL < datetime('now', '-SECS seconds')",
            "(julianday('now') - julianday(COL)) * 86400 > SECS + 0.5",
            "strftime('%s', 'now') - strftime('%s', COL) >= SECS",
            "unixepoch() > unixepoch(COL) + SECS * unit",
            "unixepoch(:now) - unixepoch(COL) > SECS",
        ],
    },
];
