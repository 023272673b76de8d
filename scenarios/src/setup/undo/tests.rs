use super::*;

/// Checks each of `files` as a version of its own.
fn check(files: &[Source], dialect: Dialect) -> Result<(), LoadError> {
    let mut checker = Checker::new(dialect);
    files.chunks(1).try_for_each(|files| checker.check(files))
}

/// Checks each line of `cases`: some migrations, ` =>`, and the object that shows one of them to be an undo script.
/// That is `all` if a version takes back all its changes.
/// `<next>` separates two versions, and `<br>` stands for a line break.
fn assert_cases(dialect: Dialect, cases: &str) {
    let mut failures = Vec::new();
    for line in cases.lines() {
        let (sql, expected) = line.rsplit_once(" =>").unwrap();
        let sql = sql.replace("<br>", "\n");
        let files = Vec::from_iter(sql.split("<next>").map(|sql| Source::new("1.sql", sql)));
        let result = check(&files, dialect);
        let message = result.err().map(|error| error.message).unwrap_or_default();
        let message = message.replace(UNDOES_ALL, "`all`");
        if message.split('`').nth(1).unwrap_or_default() != expected.trim() {
            failures.push(format!("{line}\n  got: {message}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn an_object_that_is_dropped_without_a_use_shows_an_undo_script() {
    assert_cases(
        Dialect::Postgres,
        r#"CREATE TABLE s.t (a int); ALTER TABLE s.t ADD b int; SET search_path TO public, s; DROP TABLE IF EXISTS u, t => t
        ALTER TABLE t ADD COLUMN IF NOT EXISTS c int, ADD key int; ALTER TABLE t DROP key => key
        CREATE UNIQUE INDEX CONCURRENTLY "I" ON t (a); DROP INDEX public."I" => i
        CREATE INDEX ON t (a, b); INSERT INTO t VALUES (1); DROP INDEX t_a_b_idx => t_a_b_idx
        ALTER TABLE t ADD UNIQUE (a); UPDATE u SET a = 1; ALTER TABLE t DROP CONSTRAINT t_a_key => t_a_key
        ALTER TABLE t ADD CONSTRAINT c CHECK (a > 0) NOT VALID; ALTER TABLE t VALIDATE CONSTRAINT c; ALTER TABLE t DROP CONSTRAINT IF EXISTS c => c
        CREATE TRIGGER g AFTER UPDATE OF a ON t EXECUTE FUNCTION f(); DROP TRIGGER g ON t => g
        DO $$ BEGIN IF true THEN ALTER TABLE t ADD c int; END IF; END $$; ALTER TABLE t DROP c => c
        DROP INDEX i; CREATE UNIQUE INDEX i ON t (a); DROP INDEX i; CREATE INDEX i ON t (a) => i
        CREATE INDEX i ON t (a); UPDATE t SET a = 1; /* DOWN */ DROP INDEX i => i"#,
    );
    assert_cases(
        Dialect::MySql,
        "ALTER TABLE t ADD UNIQUE KEY `k` (a); DROP INDEX k ON t => k
        ALTER TABLE t ADD UNIQUE (a); ALTER TABLE t DROP INDEX a => a
        ALTER TABLE t ADD PRIMARY KEY (a); ALTER TABLE t DROP PRIMARY KEY => primary
        ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES u (a); ALTER TABLE t DROP FOREIGN KEY f => f
        CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.a = 1; DROP TRIGGER g => g",
    );
}

#[test]
fn an_undo_script_that_drops_nothing_is_recognized() {
    assert_cases(
        Dialect::Postgres,
        "CREATE OR REPLACE FUNCTION f(a int) RETURNS int AS 'SELECT 2'; CREATE OR REPLACE FUNCTION f(a int) RETURNS int AS 'SELECT 1' => f
        CREATE FUNCTION f() RETURNS int AS 'SELECT 2'; DROP FUNCTION f; CREATE FUNCTION f() RETURNS bigint AS 'SELECT 1' => f
        ALTER TABLE t ALTER a SET NOT NULL; /* Down */ ALTER TABLE t ALTER a DROP NOT NULL => a
        CREATE FUNCTION f(a int) RETURNS int AS 'SELECT 2'; CREATE FUNCTION f(a text) RETURNS int AS 'SELECT 1' =>
        CREATE FUNCTION f() RETURNS int AS 'SELECT 2'; UPDATE t SET a = 1; CREATE OR REPLACE FUNCTION f() RETURNS int AS 'SELECT 1' =>
        CREATE FUNCTION f() RETURNS int AS 'SELECT 2'; CREATE VIEW v AS SELECT f(); CREATE OR REPLACE FUNCTION f() RETURNS int AS 'SELECT 1' =>
        CREATE FUNCTION f(text) RETURNS mood AS 'SELECT NULL'; CREATE CAST (text AS mood) WITH FUNCTION f(text) =>
        BEGIN; UPDATE t SET a = 1; /* Rollback */ ROLLBACK =>",
    );
    for comment in ["-- Undo:\n-- DROP TABLE t;", "/* Undo:\nDROP TABLE t; */"] {
        let sql = format!("CREATE TABLE t (a int);\n{comment}\nCREATE TABLE u (a int);");
        assert!(check(&[Source::new("1.sql", sql.as_str())], Dialect::Postgres).is_ok());
    }
}

#[test]
fn a_helper_that_is_used_may_be_dropped() {
    assert_cases(
        Dialect::Postgres,
        "CREATE TABLE h AS SELECT * FROM t; CREATE INDEX ON h (a); INSERT INTO u SELECT * FROM h; DROP TABLE h =>
        CREATE TABLE n (a int); ALTER TABLE t RENAME TO o; ALTER TABLE n RENAME TO t; DROP TABLE o =>
        ALTER TABLE t ADD c int; UPDATE t SET a = c; ALTER TABLE t DROP c =>
        ALTER TABLE t ADD c int DEFAULT 1; ALTER TABLE t ALTER a TYPE int USING c; ALTER TABLE t DROP c =>
        CREATE INDEX i ON t (a); DO $$ BEGIN DELETE FROM t WHERE a = 1; END $$; DROP INDEX i =>
        CREATE INDEX i ON t (a); CREATE FUNCTION f() RETURNS void AS $$ DELETE FROM t $$; SELECT f(); DROP INDEX i =>
        ALTER TABLE t ADD CONSTRAINT c CHECK (a IS NOT NULL); ALTER TABLE t ALTER a SET NOT NULL; ALTER TABLE t DROP CONSTRAINT c =>
        CREATE UNIQUE INDEX k ON t (a); ALTER TABLE t DROP CONSTRAINT p; ALTER TABLE t ADD CONSTRAINT p PRIMARY KEY USING INDEX k =>
        CREATE TRIGGER g AFTER UPDATE ON t EXECUTE FUNCTION f(); UPDATE t SET a = a; DROP TRIGGER g ON t =>
        CREATE TRIGGER g AFTER UPDATE ON t EXECUTE FUNCTION f(); DROP TRIGGER g ON u =>
        ALTER TABLE t ADD UNIQUE (a); ALTER TABLE t DROP id, ADD PRIMARY KEY (a), DROP CONSTRAINT t_a_key =>
        DROP INDEX IF EXISTS i; CREATE INDEX i ON t (a) =>",
    );
    assert_cases(
        Dialect::MySql,
        "CREATE INDEX h ON t (a); DROP INDEX k ON t; CREATE INDEX k ON t (a, b); DROP INDEX h ON t =>
        ALTER TABLE t ADD PRIMARY KEY (a, b), DROP PRIMARY KEY =>
        CREATE TABLE n LIKE t; RENAME TABLE t TO o, n TO t, o TO n; DROP TABLE n =>",
    );
}

#[test]
fn an_object_of_any_kind_counts() {
    assert_cases(
        Dialect::Postgres,
        "CREATE VIEW v AS SELECT 1; DROP VIEW v => v
        CREATE MATERIALIZED VIEW v AS SELECT 1; DROP MATERIALIZED VIEW IF EXISTS v => v
        CREATE OR REPLACE VIEW v AS SELECT 1; CREATE OR REPLACE VIEW v AS SELECT 2 => v
        CREATE TYPE e AS ENUM ('a'); DROP TYPE e CASCADE => e
        CREATE SEQUENCE s; ALTER SEQUENCE s OWNED BY t.a; DROP SEQUENCE s => s
        CREATE SCHEMA s; DROP SCHEMA s => s
        CREATE EXTENSION citext; DROP EXTENSION citext => citext
        CREATE POLICY p ON t USING (true); DROP POLICY p ON t => p
        CREATE RULE r AS ON DELETE TO t DO INSTEAD NOTHING; DROP RULE r ON t => r
        CREATE CAST (text AS mood) WITH FUNCTION f(text); DROP CAST (text AS mood) => text as mood
        CREATE FUNCTION f(a int, b varchar(5) = 'x', OUT c int) AS 'SELECT 1'; DROP FUNCTION f(integer, varchar) => f
        ALTER DOMAIN d ADD CONSTRAINT c CHECK (VALUE > 0); ALTER DOMAIN d DROP CONSTRAINT c => c
        GRANT SELECT ON t TO web; REVOKE SELECT ON TABLE t FROM web => select on t to web
        CREATE TABLE n (a int); INSERT INTO n SELECT a FROM t; DROP TABLE n => n
        ALTER TABLE t ADD c int; UPDATE t SET c = a WHERE c IS NULL; ALTER TABLE t DROP c => c",
    );
    assert_cases(
        Dialect::MySql,
        "CREATE ALGORITHM = MERGE DEFINER = `a`@`b` SQL SECURITY INVOKER VIEW v AS SELECT 1; DROP VIEW v => v
        CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DELETE FROM t; DROP EVENT e => e",
    );
}

#[test]
fn an_attribute_that_is_overwritten_without_a_use_shows_an_undo_script() {
    assert_cases(
        Dialect::Postgres,
        "ALTER TABLE t ALTER a SET DEFAULT 2; ALTER TABLE t ALTER COLUMN a SET DEFAULT 1 => a
        ALTER TABLE t ALTER a SET DEFAULT 2, ALTER b SET DEFAULT 2; ALTER TABLE t ALTER a DROP DEFAULT => a
        CREATE TABLE t (a int DEFAULT 1 NOT NULL) <next> ALTER TABLE t ALTER a DROP DEFAULT; ALTER TABLE t ALTER a SET DEFAULT 1 => a
        ALTER TABLE t ALTER a SET DEFAULT 0; ALTER TABLE t ALTER a SET NOT NULL; ALTER TABLE t ALTER a DROP DEFAULT; ALTER TABLE t ALTER a DROP NOT NULL => a
        ALTER TABLE t ALTER a TYPE bigint USING a::bigint; ALTER TABLE t ALTER a SET DATA TYPE int => a
        CREATE TABLE t (a int) <next> ALTER TABLE t ALTER a TYPE text; ALTER TABLE t ALTER a TYPE integer USING a::int => a
        ALTER TABLE t ALTER a DROP NOT NULL; ALTER TABLE t ADD CONSTRAINT c NOT NULL a => a
        ALTER TABLE t DISABLE TRIGGER g; ALTER TABLE t ENABLE TRIGGER g => g
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; ALTER TABLE t DISABLE ROW LEVEL SECURITY => t
        ALTER TABLE t ALTER CONSTRAINT c DEFERRABLE; ALTER TABLE t ALTER CONSTRAINT c NOT DEFERRABLE => c
        ALTER SEQUENCE s INCREMENT BY 2; ALTER SEQUENCE s INCREMENT BY 1 => s
        ALTER FUNCTION f() SECURITY DEFINER; ALTER FUNCTION f() SECURITY INVOKER => f
        ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t => u
        ALTER TABLE t RENAME a TO b; ALTER TABLE u RENAME a TO b; ALTER TABLE t RENAME COLUMN b TO a => b
        ALTER TYPE e RENAME VALUE 'a' TO 'b'; ALTER TYPE e RENAME VALUE 'b' TO 'a' => b
        ALTER TABLE t SET SCHEMA s; ALTER TABLE s.t SET SCHEMA public => t",
    );
    assert_cases(
        Dialect::MySql,
        "ALTER TABLE t MODIFY a bigint NOT NULL; ALTER TABLE t CHANGE COLUMN a a int => a
        ALTER TABLE t CHANGE a b int; ALTER TABLE t CHANGE b a int => b
        RENAME TABLE t TO u; RENAME TABLE u TO t => u",
    );
}

#[test]
fn rows_that_are_removed_or_overwritten_without_a_use_show_an_undo_script() {
    assert_cases(
        Dialect::Postgres,
        "INSERT INTO t (a, b) VALUES (1, 'x'), (2, 'y'); DELETE FROM t WHERE b IN ('x', 'y') => t
        CREATE TABLE t (a int, b int) <next> INSERT INTO t VALUES (1, 2) ON CONFLICT DO NOTHING; DELETE FROM t WHERE a = 1 AND b = 2 => t
        INSERT INTO t SELECT * FROM u; TRUNCATE t => t
        UPDATE t SET a = 5 WHERE k = 'x'; UPDATE t SET a = 3 WHERE k = 'x' => a
        UPDATE t SET s = 'new' WHERE s = 'old'; UPDATE t SET s = 'old' WHERE s = 'new' => s
        UPDATE t SET s = 1 WHERE s = 2; UPDATE t SET s = 3 WHERE s = 4; UPDATE t SET s = 2 WHERE s = 1 => s
        UPDATE pg_index SET indisready = false; UPDATE t SET a = b; UPDATE pg_index SET indisready = true =>
        INSERT INTO t (a, b) VALUES (5, 1); DELETE FROM t WHERE a = 1 =>
        INSERT INTO t (a) VALUES (1); DELETE FROM t WHERE a <> 1 =>
        INSERT INTO t (a) VALUES (1); INSERT INTO u SELECT * FROM t; DELETE FROM t =>
        DELETE FROM t WHERE a = 1; INSERT INTO t (a) VALUES (1) =>
        UPDATE t SET a = 0; UPDATE t SET a = 1 WHERE b =>
        UPDATE t SET a = -id; UPDATE t SET a = id =>
        UPDATE t SET s = 'c' WHERE s = 'b'; UPDATE t SET s = 'b' WHERE s = 'a' =>",
    );
}

#[test]
fn the_steps_of_an_ordinary_migration_may_reverse_each_other() {
    assert_cases(
        Dialect::Postgres,
        "ALTER TABLE t ADD c int DEFAULT 0 NOT NULL; ALTER TABLE t ALTER c DROP DEFAULT =>
        ALTER TABLE t ALTER c SET DEFAULT 0; UPDATE t SET c = 0 WHERE c IS NULL; ALTER TABLE t ALTER c DROP DEFAULT =>
        ALTER TABLE t ALTER c SET DEFAULT '', ALTER c SET NOT NULL; ALTER TABLE t ALTER c DROP DEFAULT =>
        CREATE TABLE t (a int) <next> ALTER TABLE t ADD c int DEFAULT 0; ALTER TABLE t ALTER c DROP DEFAULT; ALTER TABLE t ALTER c SET DEFAULT 0 =>
        CREATE TABLE t (a int DEFAULT 1) <next> ALTER TABLE t ALTER a DROP DEFAULT; ALTER TABLE t ALTER a SET DEFAULT 2 =>
        CREATE TABLE t (a int DEFAULT 1) <next> ALTER TABLE t ALTER a DROP DEFAULT; ALTER TABLE t ALTER a TYPE bigint; ALTER TABLE t ALTER a SET DEFAULT 1 =>
        CREATE TABLE t (a e) <next> ALTER TABLE t ALTER a TYPE text; ALTER TABLE t ALTER a SET DEFAULT 'x'::text; DROP TYPE e; CREATE TYPE e AS ENUM ('x'); ALTER TABLE t ALTER a SET DEFAULT 'x'::e; ALTER TABLE t ALTER a TYPE e USING a::e =>
        ALTER TABLE t ALTER a TYPE text; ALTER TABLE t ALTER a TYPE int USING a::int =>
        ALTER TABLE t DISABLE TRIGGER g; UPDATE t SET a = 1; ALTER TABLE t ENABLE TRIGGER g =>
        CREATE INDEX i ON t (a) <next> DROP INDEX i; CREATE INDEX i ON t (a) =>
        CREATE FUNCTION f(a int, b int) RETURNS int AS 'SELECT 1'; DROP FUNCTION f(int) =>
        CREATE FUNCTION f(a int) RETURNS int AS 'SELECT 1'; ALTER TABLE t ALTER a TYPE int USING f(a); DROP FUNCTION f =>
        CREATE OR REPLACE FUNCTION f() RETURNS int AS 'SELECT 1'; SET search_path TO b, public; CREATE OR REPLACE FUNCTION f() RETURNS int AS 'SELECT 2' =>
        CREATE FUNCTION f() RETURNS int AS 'SELECT 1'; DO $$ BEGIN IF x THEN CREATE OR REPLACE FUNCTION f() RETURNS int AS 'SELECT 2'; END IF; END $$ =>
        CREATE FUNCTION f(int, int) RETURNS bool AS 'SELECT true'; CREATE OPERATOR === (LEFTARG = int, FUNCTION = f) =>
        CREATE SEQUENCE s; UPDATE t SET a = nextval('s'); DROP SEQUENCE s =>
        CREATE EXTENSION pgcrypto; UPDATE t SET a = digest(b, 'md5'); DROP EXTENSION pgcrypto =>
        GRANT boss TO me; ALTER TABLE t OWNER TO boss; REVOKE boss FROM me =>
        GRANT ALL ON t TO web; REVOKE DELETE ON t FROM web =>
        CREATE TABLE archive.t (a int); INSERT INTO archive.t SELECT * FROM t; DROP TABLE t =>
        ALTER TABLE t RENAME a TO x; ALTER TABLE t RENAME b TO a; ALTER TABLE t RENAME x TO b =>
        -- PostgreSQL database dump<br>CREATE VIEW v AS SELECT NULL; ALTER TABLE t DISABLE TRIGGER ALL; ALTER TABLE t ENABLE TRIGGER ALL; CREATE OR REPLACE VIEW v AS SELECT 1 =>",
    );
    assert_cases(
        Dialect::MySql,
        "ALTER TABLE t MODIFY a varbinary(9); ALTER TABLE t MODIFY a varchar(9) CHARACTER SET utf8mb4 =>
        ALTER TABLE t MODIFY id int; ALTER TABLE t DROP PRIMARY KEY, ADD PRIMARY KEY (id, a); ALTER TABLE t MODIFY id int AUTO_INCREMENT =>
        ALTER TABLE t ADD PARTITION (PARTITION b VALUES IN (2)); ALTER TABLE t DROP PARTITION a =>
        RENAME TABLE Jobs TO x; RENAME TABLE x TO jobs =>",
    );
    assert_cases(
        Dialect::Sqlite,
        "CREATE TABLE n (a int); INSERT INTO n SELECT a FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t; CREATE INDEX i ON t (a); CREATE TABLE n (a text); INSERT INTO n SELECT a FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t =>
        CREATE TABLE assertion (n int CHECK (n = 0)); INSERT INTO assertion SELECT count(*) FROM t; DROP TABLE assertion =>",
    );
}

#[test]
fn a_heading_counts_only_with_an_effect() {
    assert_cases(
        Dialect::Postgres,
        "DROP INDEX i;<br>-- Down<br>CREATE INDEX i ON t (a) => i
        DROP TRIGGER g ON t;<br>-- !Downs<br>-- Bring it back.<br>CREATE TRIGGER g AFTER UPDATE ON t EXECUTE FUNCTION f() => g
        ALTER TYPE e ADD VALUE 'b';<br>-- Down<br>-- Replace the type.<br>DROP TYPE e; CREATE TYPE e AS ENUM ('a') => e
        ALTER TABLE t DROP CONSTRAINT t_check, ADD CHECK ((a > b));<br>-- Down<br>-- The old rule.<br>ALTER TABLE t DROP CONSTRAINT t_check => t_check
        UPDATE t SET a = a * 2;<br>-- Undo<br>BEGIN; UPDATE t SET a = a / 2 => -- Down
        UPDATE t SET a = a * 2;<br>-- Undo:<br>-- Halve it.<br>UPDATE t SET a = a / 2 => -- Down
        SELECT install();<br>-- Undo:<br>SELECT uninstall() => -- Down
        CREATE TABLE t (a int);<br>-- Rollback:<br>-- none needed<br>UPDATE t SET a = 1 =>
        CREATE TABLE t (a int);<br>-- Rollback:<br>-- none needed<br>CREATE INDEX i ON t (a) =>
        ALTER TABLE t ADD c int;<br>-- Rollback<br>-- Drop the column.<br>UPDATE t SET c = 1 =>
        CREATE TABLE t (a int);<br>-- Down<br>UPDATE u SET a = 1; SELECT 1 =>
        -- Rollback<br>DROP INDEX i; CREATE INDEX i ON t (a) =>",
    );
}

#[test]
fn a_section_after_a_heading_does_not_change_the_schema() {
    assert_cases(
        Dialect::Postgres,
        "DROP INDEX i;<br>-- Down:<br>-- Bring it back.<br>CREATE INDEX i ON t (a) => i
        CREATE UNIQUE INDEX i ON t (a); UPDATE t SET b = a;<br>-- Down:<br>-- Allow duplicates.<br>DROP INDEX i => i
        ALTER TABLE t DROP CONSTRAINT k;<br>-- Down<br>ALTER TABLE t ADD UNIQUE (a) => -- Down
        DROP INDEX i;<br>-- Undo<br>-- Bring it back.<br>CREATE UNIQUE INDEX ON t (a) => -- Down
        ALTER TABLE t ADD c int UNIQUE;<br>-- Down<br>-- Keep the data.<br>ALTER TABLE t DROP CONSTRAINT t_c_key => -- Down
        CREATE TABLE s.t (a int);<br>-- Down<br>DROP SCHEMA s CASCADE => -- Down
        REVOKE ALL ON t FROM web;<br>-- Down<br>-- As before.<br>GRANT SELECT ON t TO web => -- Down
        SELECT install();<br>-- Undo:<br>-- Remove it.<br>SELECT uninstall() => -- Down
        SELECT 1;<br>-- Down<br>DROP TRIGGER g ON t => -- Down",
    );
}

#[test]
fn a_statement_that_needs_no_helper_does_not_use_one() {
    assert_cases(
        Dialect::Postgres,
        "CREATE UNIQUE INDEX i ON t (a); ALTER TABLE t ALTER b DROP NOT NULL; DROP INDEX i => i
        ALTER TABLE t ADD c tsrange; ALTER TABLE t ADD EXCLUDE USING gist (c WITH &&); ALTER TABLE t DROP c => c
        -- PostgreSQL database dump<br>CREATE TABLE public.t (a int); DROP TABLE public.t => t",
    );
    assert_cases(
        Dialect::MySql,
        "ALTER TABLE t ADD c int; ALTER TABLE t ADD INDEX i (c) USING BTREE; ALTER TABLE t DROP c => c",
    );
}

#[test]
fn the_migrations_that_tools_write_are_no_undo_scripts() {
    assert_cases(
        Dialect::Postgres,
        "CREATE TEMP TABLE h (a int); INSERT INTO h SELECT a FROM t; DROP TABLE h =>
        CREATE TABLE h (a int, b int); INSERT INTO h SELECT a, min(b) FROM t GROUP BY a; UPDATE t SET b = h.b FROM h WHERE h.a = t.a; DROP TABLE h =>
        ALTER TABLE t ADD n bigint; UPDATE t SET n = a; ALTER TABLE t ALTER n SET NOT NULL; ALTER TABLE t DROP a; ALTER TABLE t RENAME n TO a =>
        ALTER TABLE t ALTER c SET DEFAULT 0; UPDATE t SET c = 0 WHERE c IS NULL; SET CONSTRAINTS ALL IMMEDIATE; ALTER TABLE t ALTER c SET NOT NULL; ALTER TABLE t ALTER c DROP DEFAULT =>
        SET CONSTRAINTS f IMMEDIATE; ALTER TABLE t DROP CONSTRAINT f; ALTER TABLE t ALTER u DROP NOT NULL; ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (u) REFERENCES u (id) =>
        CREATE TABLE t (s e DEFAULT 'a') <next> CREATE TYPE e_new AS ENUM ('a'); ALTER TABLE t ALTER s DROP DEFAULT; ALTER TABLE t ALTER s TYPE e_new USING (s::text::e_new); ALTER TYPE e RENAME TO e_old; ALTER TYPE e_new RENAME TO e; DROP TYPE e_old; ALTER TABLE t ALTER s SET DEFAULT 'a' =>",
    );
    let rails = "CREATE TEMPORARY TABLE at (a int); CREATE INDEX ti ON at (a); INSERT INTO at SELECT a FROM t; DROP TABLE t; \
        CREATE TABLE t (a int); CREATE INDEX i ON t (a); INSERT INTO t SELECT a FROM at; DROP TABLE at;";
    let prisma = "PRAGMA foreign_keys=OFF; CREATE TABLE new_t (a int); INSERT INTO new_t (a) SELECT a FROM t; DROP TABLE t; \
        ALTER TABLE new_t RENAME TO t; CREATE UNIQUE INDEX i ON t (a); PRAGMA foreign_keys=ON;";
    for rebuild in [rails, prisma] {
        assert_cases(
            Dialect::Sqlite,
            &format!("CREATE TABLE t (a int); {rebuild} {rebuild} =>"),
        );
    }
}

#[test]
fn a_section_after_any_comment_must_not_take_back_all_that_precedes_it() {
    assert_cases(
        Dialect::Postgres,
        "CREATE VIEW v AS SELECT 1 <next> DROP VIEW v;<br>-- @@back<br>create or replace view public.v as select 1 => all
        CREATE UNIQUE INDEX i ON public.t USING btree (a) <next> BEGIN; DROP INDEX i; COMMIT; /* B */ CREATE UNIQUE INDEX IF NOT EXISTS i ON t(a) => all
        CREATE INDEX i ON t (a) <next> DROP INDEX IF EXISTS i; /* B */ DROP INDEX IF EXISTS i; CREATE INDEX i ON t (a) => all
        CREATE TABLE t (a int UNIQUE) <next> ALTER TABLE t DROP CONSTRAINT t_a_key; /* B */ ALTER TABLE t ADD UNIQUE (a) => all
        CREATE TABLE t (a int, CONSTRAINT k CHECK (a > 0)) <next> ALTER TABLE t DROP CONSTRAINT k; /* B */ ALTER TABLE t ADD CONSTRAINT k CHECK (a > 0) => all
        CREATE TABLE t (a int REFERENCES u (id) ON DELETE SET NULL) <next> ALTER TABLE t DROP CONSTRAINT t_a_fkey; /* B */ ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES u (id) ON DELETE SET NULL => all
        CREATE TABLE t (a int, b int NOT NULL); CREATE INDEX ON t (b) <next> ALTER TABLE t DROP b; /* B */ ALTER TABLE t ADD b integer; UPDATE t SET b = a; ALTER TABLE t ALTER b SET NOT NULL => all
        CREATE TABLE t (a int) <next> ALTER TABLE t ADD b int DEFAULT 1; CREATE INDEX i ON t (b) <next> DROP TABLE t; /* B */ CREATE TABLE t (a int, b int DEFAULT 1); CREATE INDEX i ON t (b) => all
        CREATE TABLE s (a int); CREATE INDEX i ON s (a) <next> ALTER TABLE s RENAME TO t <next> DROP INDEX i; /* B */ CREATE INDEX i ON t (a) => all
        CREATE FUNCTION f() RETURNS trigger AS $$ BEGIN  END $$; CREATE TRIGGER g AFTER UPDATE ON t EXECUTE FUNCTION f() <next> DROP FUNCTION f CASCADE; /* B */ CREATE FUNCTION f() RETURNS trigger AS $$ BEGIN END $$; CREATE TRIGGER g AFTER UPDATE ON t EXECUTE FUNCTION f() => all
        DO $$ BEGIN IF true THEN CREATE INDEX i ON t (a); END IF; END $$ <next> DROP INDEX i; /* B */ DO $$ BEGIN CREATE INDEX i ON t (a); END $$ => all
        CREATE TYPE e AS ENUM ('a'); CREATE TABLE t (s e) <next> ALTER TYPE e ADD VALUE 'b'; /* B */ ALTER TYPE e RENAME TO o; CREATE TYPE e AS ENUM ('a'); ALTER TABLE t ALTER s TYPE e USING s::text::e; DROP TYPE o => all
        GRANT SELECT ON t TO web <next> REVOKE SELECT ON t FROM web; /* B */ GRANT SELECT ON t TO web => all
        INSERT INTO t (a, b) VALUES (1, 'x'), (2, 'y') <next> DELETE FROM t WHERE a = 1; /* B */ INSERT INTO t (b, a) VALUES ('x', 1) => all
        UPDATE t SET a = a * 100 WHERE b; /* B */ UPDATE t SET a = a / 100 WHERE b => all",
    );
    assert_cases(
        Dialect::MySql,
        "CREATE TABLE t (a int, UNIQUE KEY k (a)) <next> DROP INDEX k ON t;<br># back<br>CREATE UNIQUE INDEX k ON t (a) => all
        CREATE TABLE t (a int, b int) <next> ALTER TABLE t MODIFY b bigint NOT NULL <next> ALTER TABLE t DROP b; /* B */ ALTER TABLE t ADD b bigint NOT NULL => all
        CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.a = 1 <next> DROP TRIGGER g;<br>-- B<br>CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.a = 1 => all",
    );
}

#[test]
fn a_file_that_changes_anything_may_have_comments() {
    assert_cases(
        Dialect::Postgres,
        "CREATE VIEW v AS SELECT 1 <next> DROP VIEW v; /* B */ CREATE VIEW v AS SELECT 2 =>
        CREATE VIEW v AS SELECT 1 <next> DROP VIEW v; /* B */ CREATE MATERIALIZED VIEW v AS SELECT 1 =>
        DROP VIEW IF EXISTS v; /* B */ CREATE VIEW v AS SELECT 1 =>
        CREATE TABLE t (a int); CREATE VIEW v AS SELECT a FROM t <next> DROP VIEW v; ALTER TABLE t ALTER a TYPE bigint; /* B */ CREATE VIEW v AS SELECT a FROM t =>
        CREATE TABLE t (a int); CREATE VIEW v AS SELECT * FROM t <next> ALTER TABLE t ADD b int <next> DROP VIEW v; /* B */ CREATE VIEW v AS SELECT * FROM t =>
        CREATE VIEW v AS SELECT 1; CREATE VIEW w AS SELECT 1 FROM v <next> DROP VIEW v CASCADE; CREATE VIEW v AS SELECT 2 <next> DROP VIEW IF EXISTS w; /* B */ CREATE VIEW w AS SELECT 1 FROM v =>
        CREATE INDEX i ON t (a) <next> DROP INDEX i; /* B */ CREATE UNIQUE INDEX i ON t (a) =>
        CREATE INDEX i ON t (a) <next> DROP INDEX i; /* B */ CREATE INDEX i ON t USING hash (a) =>
        CREATE INDEX i ON t (a) <next> DROP INDEX i; /* B */ CREATE INDEX j ON t (a) =>
        CREATE INDEX i ON t (a) <next> DROP INDEX i; DELETE FROM t WHERE a = 1; /* B */ CREATE INDEX i ON t (a) =>
        CREATE INDEX i ON t (a) <next> DROP INDEX i; SELECT refill(); /* B */ CREATE INDEX i ON t (a) =>
        CREATE INDEX i ON t (a); CREATE INDEX j ON t (b) <next> /* A */ DROP INDEX i; CREATE INDEX i ON t (a); /* B */ DROP INDEX j; CREATE INDEX j ON t (b) =>
        CREATE TABLE t (a int REFERENCES u) <next> ALTER TABLE t DROP CONSTRAINT t_a_fkey; /* B */ ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES u ON DELETE CASCADE =>
        CREATE TABLE t (a int, b int GENERATED ALWAYS AS (a) STORED) <next> ALTER TABLE t DROP b; /* B */ ALTER TABLE t ADD b int GENERATED ALWAYS AS (-a) STORED =>
        CREATE TABLE t (a int UNIQUE) <next> DROP TABLE t; /* B */ CREATE TABLE t (a int) =>
        CREATE TABLE t (a int) <next> ALTER TABLE t ADD n int; /* B */ UPDATE t SET n = abs(a); ALTER TABLE t DROP a; ALTER TABLE t RENAME n TO a =>
        CREATE TABLE t (a int, b int) <next> ALTER TABLE t RENAME a TO x; /* B */ ALTER TABLE t RENAME b TO a; ALTER TABLE t RENAME x TO b =>
        CREATE TYPE e AS ENUM ('a') <next> ALTER TYPE e ADD VALUE 'b' <next> DROP TYPE e; /* B */ CREATE TYPE e AS ENUM ('a') =>
        INSERT INTO t (a, b) VALUES (1, 'x') <next> DELETE FROM t WHERE a = 1; /* B */ INSERT INTO t (a, b) VALUES (1, 'y') =>
        UPDATE t SET a = a + 1 WHERE b; /* B */ UPDATE t SET a = a - 1 WHERE c =>",
    );
}

#[test]
fn the_earlier_definition_and_the_undo_section_can_be_in_any_file() {
    let is_refused = |files: &[(&str, &str)]| {
        let mut checker = Checker::new(Dialect::Postgres);
        checker.accept(Source::new("schema.sql", "CREATE VIEW v AS SELECT 1"));
        let files = Vec::from_iter(files.iter().map(|(name, sql)| Source::new(*name, *sql)));
        checker.check(&files).is_err()
    };
    let both = "DROP VIEW v; /* B */ CREATE VIEW v AS SELECT 1";
    assert!(is_refused(&[("2_v.sql", both)]));
    assert!(is_refused(&[
        ("2_a.sql", "CREATE TABLE t ()"),
        ("2_v.sql", both)
    ]));
    let back = ("2_v_back.sql", "CREATE VIEW v AS SELECT 1");
    assert!(is_refused(&[("2_v.sql", "DROP VIEW v"), back]));
    for name in ["2_v.up.sql", "2_v/migration.sql", "V2__v.sql", "R__v.sql"] {
        assert!(!is_refused(&[(name, both)]), "{name}");
    }
}

#[test]
fn an_incomplete_statement_causes_no_panic() {
    let statements = [
        "CREATE OR REPLACE FUNCTION s.f(a int, b int = 1) RETURNS int AS 'x'",
        "CREATE TABLE t (a int DEFAULT 1, b, CONSTRAINT c CHECK (a))",
        "CREATE UNIQUE INDEX ON t (a)",
        "ALTER TABLE t ADD a int, CHANGE a b int, RENAME a TO b, ENABLE TRIGGER g, ALTER a TYPE int USING a",
        "ALTER FUNCTION f() SET SCHEMA s",
        "DROP CAST (a AS b)",
        "RENAME TABLE a TO b",
        "INSERT INTO t (a) VALUES (1), (2)",
        "DELETE FROM t WHERE a = 1 AND b IN (1, 2)",
        "UPDATE t SET a = 1, (b, c) = (1, 2) WHERE a",
        "SELECT set_config('search_path', 'a', false)",
    ];
    for sql in statements {
        for end in 0..sql.len() {
            let file = Source::new("1.sql", format!("{0}; {0}", &sql[..end]).as_str());
            drop(check(&[file], Dialect::Postgres));
        }
    }
}
