//! Tests of loading real PostgreSQL schemas: dumps, and objects that are not modeled.

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::setup;
use rowlock_model::{DbError, ErrorClass};
use rowlock_postgres::Postgres;

/// The unedited output of `pg_dump --create`, version 18, with data.
const DUMP: &str = include_str!("schemas/dump.sql");

fn load(script: &str) -> Result<BoxedEngine, DbError> {
    let mut db: BoxedEngine = Box::<Postgres>::default();
    setup::run(&mut db, script, &[script.to_owned()])?;
    Ok(db)
}

/// Runs `sql` on a copy of the database. Returns the rows of its last statement as text.
fn run(db: &BoxedEngine, sql: &str) -> Result<String, DbError> {
    let mut db = db.clone();
    let session = db.connect_client(None, "test");
    let Progress::Done(Response::Batch(Ok(batch))) =
        db.submit(session, &Request::Batch(sql.into()))
    else {
        panic!("{sql} did not complete");
    };
    if let Some(error) = batch.error {
        return Err(error);
    }
    let rows = &batch.replies.last().expect("a statement").rows;
    let values = rows.iter().flat_map(|row| row.iter());
    let values: Vec<String> = values.map(ToString::to_string).collect();
    Ok(values.join("|"))
}

/// Checks each line of `cases`: a statement, ` => `, and its rows or `unsupported: ` with the
/// comma-separated objects that the error must name.
fn check(db: &BoxedEngine, cases: &str) {
    let mut failures = Vec::new();
    for line in cases.lines().map(str::trim).filter(|l| !l.is_empty()) {
        let (sql, expected) = line.rsplit_once(" =>").expect("an arrow");
        let result = run(db, sql);
        let is_met = match (expected.trim().strip_prefix("unsupported: "), &result) {
            (Some(objects), Err(error)) => {
                error.class == ErrorClass::Unsupported
                    && objects.split(", ").all(|o| error.message.contains(o))
            }
            (None, Err(error)) => *error.code == *expected.trim(),
            (None, Ok(rows)) => rows == expected.trim(),
            (Some(_), Ok(_)) => false,
        };
        if !is_met {
            failures.push(format!("{line}\n  got {result:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Asserts that each statement is unsupported, and that its error points at the text paired with it.
#[track_caller]
fn assert_unsupported_at(db: &BoxedEngine, cases: &[(&str, &str)]) {
    for (sql, place) in cases {
        let error = run(db, sql).expect_err(sql);
        assert_eq!(error.class, ErrorClass::Unsupported, "{sql}: {error}");
        assert_eq!(error.position, sql.find(place), "{sql}: {error}");
    }
}

#[test]
fn array_ndims_never_sees_an_array_of_several_dimensions() {
    assert_unsupported_at(
        &load("").unwrap(),
        &[
            ("SELECT array_ndims('{{1},{2}}'::int[])", "'{{"),
            ("SELECT array_ndims(''::int2vector)", "array_ndims"),
        ],
    );
}

#[test]
fn regclass_arrays_are_neither_stored_nor_compared_by_order() {
    let db = load("CREATE TABLE t (sources regclass[])").unwrap();
    assert_unsupported_at(&db, &[("SELECT '{t}'::regclass[] < '{t}'", "<")]);
    check(&db, "SELECT sources FROM t => unsupported: regclass[]");
}

#[test]
fn only_the_search_path_of_a_function_can_be_set_from_current() {
    let db = load("CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'").unwrap();
    assert_unsupported_at(
        &db,
        &[
            ("ALTER FUNCTION f() SET work_mem FROM CURRENT", "ALTER"),
            ("SET search_path FROM CURRENT", "FROM"),
        ],
    );
}

#[test]
fn a_concurrent_drop_is_unsupported_where_its_phases_are_not_modeled() {
    let mut db = load(
        "CREATE TABLE t (v int, body text); INSERT INTO t VALUES (1);
        CREATE UNIQUE INDEX u ON t (v); CREATE UNIQUE INDEX words ON t (to_tsvector('english', body))",
    )
    .unwrap();
    assert_unsupported_at(&db, &[("DROP INDEX CONCURRENTLY words", "DROP")]);

    // The second session stays blocked in the middle of its statement.
    for _ in 0..2 {
        let session = db.connect_client(None, "test");
        let sql = "BEGIN; SELECT FROM t FOR UPDATE";
        let _ = db.submit(session, &Request::Batch(sql.into()));
    }
    assert_unsupported_at(&db, &[("DROP INDEX CONCURRENTLY u", "DROP")]);
}

#[test]
fn a_dump_loads_with_its_data() {
    let db = load(DUMP).unwrap_or_else(|error| panic!("{error}"));
    check(&db, include_str!("schemas/modeled.txt"));
}

#[test]
fn statements_that_depend_on_unmodeled_objects_are_unsupported() {
    let db = load(DUMP).unwrap_or_else(|error| panic!("{error}"));
    check(&db, include_str!("schemas/unmodeled.txt"));
}

#[test]
fn an_unused_object_that_is_not_modeled_affects_no_statement() {
    let db = load(include_str!("schemas/routines.sql")).unwrap_or_else(|error| panic!("{error}"));
    check(
        &db,
        "SELECT claim(1), public.claim(n => 1) => 1|1
        SELECT repaired() => 2
        SELECT try('SELECT claim(1)') => true
        DELETE FROM by_trigger =>
        INSERT INTO by_default VALUES (1) =>
        SELECT n FROM by_check => 1",
    );
}

#[test]
fn every_way_to_reach_a_function_that_is_not_modeled_is_unsupported() {
    let db = load(include_str!("schemas/routines.sql")).unwrap_or_else(|error| panic!("{error}"));
    check(
        &db,
        "SELECT claim(1, 2) => unsupported: function claim, cursors
        SELECT claim() => unsupported: function claim
        SELECT other.claim(1) => unsupported: function claim
        SET search_path = other, public; SELECT claim(1) => unsupported: function claim
        SELECT invalid() => unsupported: function invalid
        SELECT * FROM typed => unsupported: table typed
        SELECT 'good'::mood::int => unsupported: cast
        INSERT INTO by_trigger VALUES (1) => unsupported: trigger audit on by_trigger
        BEGIN; INSERT INTO by_commit VALUES (1); COMMIT => unsupported: trigger audit on by_commit
        INSERT INTO by_default DEFAULT VALUES => unsupported: function drain
        INSERT INTO by_check VALUES (1) => unsupported: function drain
        SELECT * FROM by_policy => unsupported: policy own
        SELECT * FROM by_view => unsupported: function drain
        SELECT try('SELECT dra' || 'in(1)') => unsupported: function drain
        SELECT try('INSERT INTO by_trigger VALUES (1)') => unsupported: function audit
        INSERT INTO late_default DEFAULT VALUES => unsupported: function late
        INSERT INTO late_check VALUES (1) => unsupported: function late
        INSERT INTO late_generated VALUES (1) => unsupported: function late
        SELECT * FROM late_view => unsupported: function late
        SELECT late_call() => unsupported: function late
        SELECT late_argument() => unsupported: function late
        SELECT * FROM outer_view => unsupported: view owned_view
        DELETE FROM owned_view => unsupported: view owned_view
        SELECT owned() => unsupported: function owned",
    );
}

#[test]
fn an_overload_or_a_cast_that_is_not_modeled_affects_only_its_own_types() {
    let db = load(include_str!("schemas/overloads.sql")).unwrap_or_else(|error| panic!("{error}"));
    check(
        &db,
        "SELECT claim(1) => (1,mail,)
        SELECT id FROM claim(1) => 1
        SELECT claim(true) => 7
        SELECT id FROM job WHERE id = '1' AND queue = 'mail' AND id <> 2 => 1
        SELECT day::text FROM diary => 1
        SELECT claim(1, 2) => unsupported: function claim
        SELECT claim(1::int2) => unsupported: function claim
        SELECT claim(current_date) => unsupported: function claim
        SELECT 1 = 'a'::text => unsupported: operator =
        SELECT queue <> 'mail' FROM job => unsupported: operator <>
        SELECT 'bad'::text::mood => unsupported: cast
        UPDATE diary SET mood = 'bad'::text => unsupported: cast
        SELECT count(*) FROM returned('bad') => unsupported: cast
        SELECT assigned('bad') => unsupported: cast
        SELECT rate(1, 'x'::text) => unsupported: cast
        SELECT pay(total, 1) FROM bill => unsupported: function pay
        SELECT retry(1) => unsupported: function retry
        SELECT couple::json FROM couple => unsupported: cast",
    );
}

/// The server orders `job` before `attempt`, because it was created first.
#[test]
fn object_identifiers_are_never_ordered_by_name() {
    let db = load(
        "CREATE TABLE job (id int); CREATE TABLE attempt (id int);
        CREATE TABLE source (name regclass NOT NULL); INSERT INTO source VALUES ('job'), ('attempt')",
    )
    .unwrap();
    check(
        &db,
        "SELECT name FROM source ORDER BY name => unsupported: sorting, regclass
        SELECT ARRAY[name] FROM source ORDER BY 1 => unsupported: sorting, regclass[]
        SELECT array_agg(name ORDER BY name) FROM source => unsupported: sorting, regclass
        SELECT rank() OVER (ORDER BY name) FROM source => unsupported: sorting, regclass
        SELECT oid::regtype FROM pg_type ORDER BY 1 => unsupported: sorting, regtype
        SELECT max(name) FROM source => unsupported: max, regclass
        SELECT least('job'::regclass, 'attempt') => unsupported: least, regclass
        SELECT ARRAY[name] < '{job}' FROM source => unsupported: operator <, regclass[]
        SELECT a < b FROM source a, source b => unsupported: operator <
        SELECT 'job'::regclass < 'attempt'::regclass => true
        SELECT name FROM source ORDER BY name::oid LIMIT 1 => job
        SELECT name FROM source ORDER BY name::text LIMIT 1 => attempt",
    );
}

#[test]
fn a_function_keeps_its_owner_when_it_becomes_a_definer() {
    let db = load(
        "CREATE ROLE reader; CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1';
        CREATE FUNCTION g() RETURNS bool LANGUAGE sql AS 'SELECT true';
        CREATE DOMAIN d AS int CHECK (g()); ALTER FUNCTION g() OWNER TO reader;
        ALTER FUNCTION f() OWNER TO reader; ALTER FUNCTION f() SECURITY DEFINER",
    )
    .unwrap();
    check(&db, "SELECT f() => unsupported: function f");
}

#[test]
fn a_setup_with_an_invalid_function_fails_as_on_a_server() {
    let create = "CREATE FUNCTION f() RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE '%'; END $$";
    assert_eq!(
        load(create).err().map(|error| error.code),
        Some("42601".into())
    );
}

#[test]
fn a_string_continues_on_the_next_line() {
    let db = load("SELECT 1").unwrap();
    assert_eq!(run(&db, "SELECT 'a'\n 'b' -- c\n 'd'").unwrap(), "abd");
    let error = run(&db, "DO $$ BEGIN RAISE '% and '\n '%', 1, 2; END $$").unwrap_err();
    assert_eq!(&*error.message, "1 and 2");
    assert!(run(&db, "DO $$ BEGIN RAISE NOTICE 'a' 'b'; END $$").is_err());
}

/// The results and the error codes are those of PostgreSQL 18 with pgvector and PostGIS.
#[test]
fn values_of_extension_types_are_carried_but_not_operated_on() {
    let db = load(include_str!("schemas/extensions.sql")).unwrap_or_else(|error| panic!("{error}"));
    check(&db, include_str!("schemas/extensions.txt"));
}

#[test]
fn a_value_that_the_setup_cannot_compute_stops_only_the_statements_that_use_its_column() {
    let setup = "CREATE EXTENSION postgis; CREATE EXTENSION ltree;
        CREATE TABLE t (id int, plain geometry(Point, 4326), input geometry(PointZ), list geometry[],
            made geometry NOT NULL DEFAULT ST_MakePoint(0, 0), price money,
            path ltree UNIQUE DEFAULT text2ltree(md5(random()::text)));
        INSERT INTO t VALUES (1, 'POINT(1 2)', 'POINT Z(1 2 3)'), (2, NULL, NULL);
        UPDATE t SET list = '{POINT EMPTY}', price = 1.5;
        ALTER TABLE t ADD added geometry DEFAULT 'POINT EMPTY';
        CREATE FUNCTION clear() RETURNS void LANGUAGE plpgsql
            AS 'BEGIN UPDATE t SET plain = ''POINT EMPTY'' WHERE id = 3; END';
        SELECT clear();
        CREATE VIEW v AS SELECT input FROM t;
        CREATE MATERIALIZED VIEW m AS SELECT input FROM t;
        CREATE TABLE p (id int, place geometry) PARTITION BY LIST (id);
        CREATE TABLE p1 PARTITION OF p DEFAULT;
        INSERT INTO p1 SELECT 1, 'POINT EMPTY'";
    check(
        &load(setup).unwrap_or_else(|error| panic!("{error}")),
        "UPDATE t SET id = 3 WHERE id = 1 RETURNING plain => 0101000020E6100000000000000000F03F0000000000000040
         SELECT * FROM t => unsupported: t.input, t.list, t.made, t.price, t.path, t.added
         SELECT * FROM v => unsupported: t.input
         SELECT clear() => unsupported: geometry
         SELECT * FROM m => unsupported: m.input
         SELECT place FROM p => unsupported: p.place
         INSERT INTO t VALUES (3) => unsupported: the default of t.made
         UPDATE t SET plain = 'POINT EMPTY' => unsupported: geometry",
    );
    let error =
        load(&format!("{setup}; SELECT input::text FROM t")).expect_err("it reads the value");
    assert_eq!(error.class, ErrorClass::Unsupported);
}

#[test]
fn values_of_unmodeled_builtin_types_are_carried() {
    let setup = "CREATE TABLE t (id int, terms tsvector, place point, body xml, price money,
            at time with time zone, span numrange, boxes box[], bits varbit);
        CREATE INDEX ON t USING gin (terms);
        INSERT INTO t VALUES (1, NULL, '(1,2)', '<a/>')";
    check(
        &load(setup).unwrap_or_else(|error| panic!("{error}")),
        "WITH d AS (DELETE FROM t RETURNING *) SELECT place, body FROM d WHERE terms IS NULL => (1,2)|<a/>
         UPDATE t SET place = '(3,4)'::point, boxes = '{(1,1),(0,0);(2,2),(0,0)}' RETURNING place, boxes[2] => (3,4)|(2,2),(0,0)
         SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 't'::regclass AND attname = 'at' => time with time zone
         SELECT terms || terms FROM t => unsupported: tsvector
         SELECT 1 FROM t, unnest(terms) => unsupported: not modeled
         SELECT unnest(terms) FROM t => unsupported: not modeled
         SELECT place[0] FROM t => unsupported: point
         SELECT ~bits FROM t => unsupported: varbit
         SELECT substring(bits FROM 1) FROM t => unsupported: varbit
         SELECT sum(price) OVER () FROM t => unsupported: not modeled
         SELECT nullif(price, price) FROM t => unsupported: money
         SELECT extract(hour FROM t.at) FROM t => unsupported: not modeled
         SELECT t.at AT TIME ZONE 'UTC' FROM t => unsupported: not modeled
         SELECT lower(span) FROM t => unsupported: numrange
         SELECT numrange(1, 2) => unsupported: numrange
         SELECT point(1, 2) => unsupported: point
         SELECT body::text FROM t => unsupported: from xml to text
         UPDATE t SET price = 1 => unsupported: from integer to money
         ALTER TABLE t ALTER price TYPE numeric => unsupported: money
         SELECT '1,2,3'::circle => unsupported: circle
         CREATE TABLE u (version semver) => 42704",
    );
}

#[test]
fn values_of_an_unknown_extension_are_carried() {
    let setup = "CREATE EXTENSION semver;
        CREATE DOMAIN odd AS text CHECK (is_semver(VALUE));
        CREATE TABLE t (version public.semver DEFAULT '1.0.0'::public.semver, older semver[]);
        CREATE TABLE u (checked odd);
        INSERT INTO t (older) VALUES ('{0.1.0}')";
    check(
        &load(setup).unwrap_or_else(|error| panic!("{error}")),
        "WITH d AS (DELETE FROM t RETURNING *) SELECT version, older[1] FROM d => 1.0.0|0.1.0
         UPDATE t SET version = '2.0.0'::semver RETURNING version => 2.0.0
         SELECT typname FROM pg_type WHERE oid = 'semver'::regtype => semver
         SELECT 1 FROM t ORDER BY version => unsupported: semver
         SELECT 'a'::semvr => unsupported: semvr
         SELECT * FROM u => unsupported: u.checked",
    );
}

#[test]
fn one_error_lists_all_unsupported_statements_of_a_setup() {
    let script = "CREATE TABLE t (id int PRIMARY KEY);\n\
        COPY t (id) FROM stdin;\n1\n2\n\\.\n\
        CLUSTER t USING t_pkey;\n\
        \\i other.sql\n\
        REINDEX TABLE t;";
    let error = load(script).expect_err("the setup is unsupported");
    assert_eq!(
        &*error.message,
        "not modeled: 3 statements\n  \
         line 6 of the setup: the statement CLUSTER\n  \
         line 7 of the setup: the psql meta-command \\i\n  \
         line 8 of the setup: the statement REINDEX"
    );
    assert_eq!(error.position, script.find("CLUSTER"));
}

#[test]
fn a_meta_command_may_follow_an_empty_statement() {
    let db = load("CREATE TABLE t (n int);\n;\n\\restrict key\nINSERT INTO t VALUES (1);").unwrap();
    check(&db, "SELECT n FROM t => 1");
}

#[test]
fn an_error_after_copy_data_has_its_position_in_the_script() {
    let script = "CREATE TABLE t (a text);\nCOPY t (a) FROM stdin;\nit's\n\\.\nSELECT nope FROM t";
    let error = load(script).expect_err("the column does not exist");
    assert_eq!(
        (&*error.code, error.position),
        ("42703", script.find("nope"))
    );
}

#[test]
fn a_dump_without_the_end_markers_of_its_data_gets_an_error_that_says_so() {
    let lines = DUMP.lines().filter(|line| !line.starts_with('\\'));
    let filtered = Vec::from_iter(lines.skip_while(|line| !line.starts_with("COPY "))).join("\n");
    let error = load(&filtered).expect_err("the data has no end");
    assert_eq!((&*error.code, error.position), ("22P04", Some(0)));
    assert!(error.message.contains("lacks its last line"), "{error}");
}

#[test]
fn a_dump_may_drop_objects_that_do_not_exist() {
    // These are statements of `pg_dump --clean --quote-all-identifiers`.
    let script = r#"-- PostgreSQL database dump
        DROP POLICY "p" ON "aux"."t";
        ALTER TABLE ONLY "aux"."t" DROP CONSTRAINT "t_pkey";
        DROP TABLE "aux"."t";
        DROP EXTENSION "pgcrypto";
        DROP SCHEMA "public";
        DROP SCHEMA "aux";
        CREATE SCHEMA "aux";
        CREATE SCHEMA "public";
        CREATE TABLE "aux"."t" ("id" integer);
        CREATE INDEX "i" ON "aux"."t" USING "btree" ("id");"#;
    let db = load(script).unwrap_or_else(|error| panic!("{error}"));
    check(&db, "SELECT count(*) FROM aux.t => 0");
}

#[test]
fn grants_to_roles_that_the_setup_creates_are_kept() {
    let script = "CREATE TABLE t (id int); CREATE TABLE u (id int); CREATE ROLE reader;
        GRANT SELECT ON t TO reader; GRANT SELECT ON u TO absent;";
    let db = load(script).unwrap_or_else(|error| panic!("{error}"));
    check(
        &db,
        "SET ROLE reader; SELECT count(*) FROM t => 0
         SET ROLE reader; SELECT count(*) FROM u => 42501",
    );
}

#[test]
fn what_a_client_defines_is_checked_or_unsupported() {
    let setup = "CREATE FUNCTION loaded() RETURNS int AS 'library' LANGUAGE c;
        CREATE FUNCTION loaded(text) RETURNS int AS 'SELECT 1' LANGUAGE sql;
        CREATE FUNCTION folded(text) RETURNS text AS 'SELECT lower($1)' LANGUAGE sql;
        CREATE FUNCTION noisy(text) RETURNS text AS 'SELECT $1 || random()' LANGUAGE sql;
        CREATE TABLE t (a int, b text DEFAULT folded('A'), r int4range, CONSTRAINT apart EXCLUDE USING gist (r WITH &&));
        CREATE TABLE p (k int) PARTITION BY LIST (k);
        CREATE TABLE p1 PARTITION OF p DEFAULT;
        CREATE TRIGGER same BEFORE UPDATE ON p FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
        CREATE TABLE plain (a int, b int);
        CREATE VIEW guarded WITH (security_barrier) AS SELECT 1";
    check(
        &load(setup).unwrap_or_else(|error| panic!("{error}")),
        "CREATE FUNCTION f() RETURNS int AS 'library' LANGUAGE c => unsupported: functions in c
         CREATE RULE r AS ON DELETE TO t DO ALSO WITH w AS (SELECT old.a) TABLE w => unsupported: RULE
         DROP FUNCTION loaded(); SELECT loaded('a') => 1
         DROP FUNCTION loaded(); SELECT loaded() => 42883
         DROP FUNCTION folded => 2BP01
         DROP FUNCTION folded CASCADE => unsupported: CASCADE
         CREATE INDEX ON t (noisy(b)) => 42P17
         CREATE INDEX ON t (folded(b)); INSERT INTO t VALUES (1) => unsupported: IMMUTABLE
         INSERT INTO t VALUES (1) ON CONFLICT ON CONSTRAINT apart DO NOTHING => unsupported: exclusion
         CREATE TABLE u (ip macaddr8 PRIMARY KEY, gateway macaddr8, FOREIGN KEY (gateway) REFERENCES u) =>
         ALTER TABLE plain ALTER a TYPE text, ALTER b TYPE int USING a + 1 => unsupported: USING
         BEGIN; LOCK guarded => unsupported: view guarded
         SELECT 1234::numeric(3, -2) => unsupported: a negative scale
         SELECT interval(1) '1.25 seconds' => unsupported: precision
         SELECT unnest(array_agg(1)) => unsupported: an aggregate
         CREATE TABLE d (k int UNIQUE DEFERRABLE); SELECT 1 FROM pg_trigger WHERE tgrelid::regclass IN ('d') => unsupported: pg_trigger
         DROP TRIGGER same ON p1 => 2BP01
         ALTER TABLE p1 DISABLE TRIGGER same => unsupported: trigger same on p
         ALTER TABLE p DETACH PARTITION p1; DROP TRIGGER same ON p1 => 42704
         CREATE SEQUENCE s; SELECT nextval('s'); DROP SEQUENCE s; SELECT lastval() => 55000",
    );
}

#[test]
fn a_change_that_an_unmodeled_view_may_depend_on_is_unsupported() {
    let setup = "CREATE TABLE a (id int PRIMARY KEY, old int, z int);
        CREATE TABLE b (id int, z int);
        CREATE TABLE c (id int, z int);
        CREATE VIEW inner_view AS SELECT z FROM c;
        CREATE VIEW v WITH (security_barrier) AS SELECT a.z FROM public.a, inner_view GROUP BY a.id;
        ALTER TABLE a DROP old";
    check(
        &load(setup).unwrap_or_else(|error| panic!("{error}")),
        "ALTER TABLE a DROP z => unsupported: dependencies of view v
         ALTER TABLE a ALTER z TYPE bigint => unsupported: dependencies of view v
         ALTER TABLE a DROP CONSTRAINT a_pkey => unsupported: dependencies of view v
         DROP TABLE a => unsupported: dependencies of view v
         DROP VIEW inner_view => unsupported: dependencies of view v
         DROP TABLE c CASCADE => unsupported: dependencies of view v
         ALTER TABLE c DROP z CASCADE => unsupported: dependencies of view v
         ALTER TABLE a RENAME TO d; DROP TABLE d => unsupported: dependencies of view v
         CREATE VIEW w AS TABLE b; DROP TABLE b => unsupported: dependencies of view w
         CREATE OR REPLACE VIEW v AS SELECT z FROM b; DROP TABLE b => unsupported: dependencies of view v
         ALTER TABLE a ADD n int; ALTER TABLE b DROP z; DROP TABLE b =>
         DROP VIEW v; ALTER TABLE a DROP z; DROP TABLE a =>
         CREATE SCHEMA s; CREATE TABLE s.t (n int); CREATE VIEW s.w AS TABLE s.t; DROP SCHEMA s CASCADE =>",
    );
}

#[test]
fn dropping_a_primary_key_that_a_view_relies_on_is_unsupported() {
    let setup = "CREATE TABLE a (id int PRIMARY KEY, z int);
        CREATE TABLE b (id int PRIMARY KEY, z int);
        CREATE VIEW v AS SELECT a.z, b.id, max(b.z) FROM a, b GROUP BY a.id, b.id";
    check(
        &load(setup).unwrap_or_else(|error| panic!("{error}")),
        "ALTER TABLE a DROP CONSTRAINT a_pkey => unsupported: GROUP BY of a view
         ALTER TABLE b DROP CONSTRAINT b_pkey =>",
    );
}
