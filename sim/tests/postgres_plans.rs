//! Tests which alternative plans the simulated PostgreSQL lists, and what they do.

use rowlock_engine::database::{Audit, Database, Plans, Progress, Request, Response};
use rowlock_model::plan::PlanChoice;
use rowlock_model::{Isolation, Row};
use rowlock_postgres::Postgres;

/// The index on `due` is in the opposite of physical order, and that on `state` is in the same.
const SETUP: &str = "
    CREATE TABLE job (id int PRIMARY KEY, state text NOT NULL, due int NOT NULL, owner int);
    CREATE INDEX ON job (due);
    CREATE INDEX ON job (state);
    CREATE TABLE fee (job int NOT NULL);
    INSERT INTO job VALUES (1, 'new', 30, 1), (2, 'new', 20, 2), (3, 'new', 10, 2);
    INSERT INTO fee VALUES (2), (1);
    CREATE FUNCTION sweep() RETURNS void LANGUAGE sql AS 'DELETE FROM job WHERE due > 0'";

const INDEX: &str = "index scan using job_due_idx";
const REVERSED: &str = "reverse order of ties and unordered rows";
const RESCAN: &str = "subquery rescanned for each row";

/// Runs a script in a new session and returns the rows of its last statement.
fn run(db: &mut Postgres, isolation: Isolation, sql: &str) -> Vec<Row> {
    let session = db.connect(Some(isolation));
    match db.submit(session, &Request::Batch(sql.into())) {
        Progress::Done(Response::Batch(Ok(batch))) if batch.error.is_none() => {
            batch.replies.last().expect("a statement").rows.to_vec()
        }
        other => panic!("{sql}: {other:?}"),
    }
}

fn server(plans: &[PlanChoice]) -> Postgres {
    let mut db = Postgres::default();
    run(&mut db, Isolation::ReadCommitted, SETUP);
    db.use_plans(plans);
    db
}

fn alternatives(isolation: Isolation, sql: &str) -> Vec<PlanChoice> {
    let mut db = server(&[]);
    run(&mut db, isolation, sql);
    db.alternative_plans()
}

fn names(isolation: Isolation, sql: &str) -> Vec<String> {
    let plans = alternatives(isolation, sql).into_iter();
    plans.map(|plan| plan.name().to_owned()).collect()
}

#[test]
fn plans_that_cannot_matter_are_not_listed() {
    for sql in [
        "UPDATE job SET owner = 0 WHERE id = 1",
        "UPDATE job SET owner = 0 WHERE due > 25",
        "UPDATE job SET owner = 0 WHERE state = 'new'",
        "SELECT id FROM job WHERE due > 0 ORDER BY id FOR UPDATE",
        "SELECT id FROM job ORDER BY owner LIMIT 1",
        "SELECT owner FROM job ORDER BY owner",
        "SELECT sum(owner + 1) FROM job WHERE due > 0",
        "SELECT EXISTS (SELECT 1 FROM job WHERE due + 0 > 0 AND due > 0)",
        "DELETE FROM job WHERE id = (SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE)",
        "WITH c AS (SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE)
         DELETE FROM job USING c WHERE job.id = c.id",
        "SET enable_indexscan = off; DELETE FROM job WHERE due > 0",
    ] {
        assert_eq!(names(Isolation::ReadCommitted, sql), [""; 0], "{sql}");
    }
}

#[test]
fn a_listed_plan_changes_the_result() {
    for (sql, name) in [
        ("DELETE FROM job WHERE due > 0 RETURNING id", INDEX),
        ("SELECT array_agg(id) FROM job WHERE due > 0", INDEX),
        ("SELECT ARRAY(SELECT id FROM job WHERE due > 0)", INDEX),
        ("SELECT id FROM job ORDER BY owner DESC LIMIT 1", REVERSED),
        (
            "SELECT id FROM job ORDER BY state LIMIT 1 FOR UPDATE",
            REVERSED,
        ),
        ("SELECT owner FROM job GROUP BY owner", REVERSED),
        ("SELECT DISTINCT job FROM fee", "grouping by sorting"),
        (
            "DELETE FROM job USING fee WHERE fee.job = id RETURNING id",
            "join starting with fee",
        ),
        (
            "DELETE FROM job WHERE id IN (SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE)
             RETURNING id",
            RESCAN,
        ),
    ] {
        let isolation = Isolation::ReadCommitted;
        assert_eq!(names(isolation, sql), [name], "{sql}");
        let default = run(&mut server(&[]), isolation, sql);
        let other = run(&mut server(&alternatives(isolation, sql)), isolation, sql);
        assert_ne!(default, other, "{sql}");
    }
}

#[test]
fn a_key_lookup_has_an_alternative_at_serializable() {
    let sql = "SELECT owner FROM job WHERE id = 1";
    assert_eq!(
        names(Isolation::Serializable, sql),
        ["sequential scan on job"]
    );
}

#[test]
fn the_statements_of_a_function_belong_to_its_caller() {
    assert_eq!(names(Isolation::ReadCommitted, "SELECT sweep()"), [INDEX]);
}

#[test]
fn the_queries_of_properties_list_nothing() {
    let mut db = server(&[]);
    let query = db.prepare("SELECT id FROM job WHERE due > 0");
    assert_eq!(db.query(query, &[]).expect("a valid query").len(), 3);
    assert_eq!(db.alternative_plans(), []);
}
