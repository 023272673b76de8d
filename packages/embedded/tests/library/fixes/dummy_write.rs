//! Tests the dummy writes that remove a write skew at REPEATABLE READ.

use rowlock_pipeline::report::fixes::{Change, Fixes};
use rowlock_pipeline::run::{Scenario, Source};

use super::{checked_fixes, words};

/// Each shift needs a doctor on call, and has room for a limited number of bookings.
const SETUP: &str = "
    CREATE TABLE shift (id int PRIMARY KEY, room int);
    CREATE TABLE settings (id int PRIMARY KEY, room int);
    CREATE TABLE doctor (id int PRIMARY KEY, ward int, on_call boolean);
    CREATE TABLE booking (shift_id int, doctor int);
    INSERT INTO shift VALUES (1, 2), (2, 2);
    INSERT INTO settings VALUES (1, 2);
    INSERT INTO doctor VALUES (1, 5, true), (2, 5, true), (3, 5, false), (4, 5, false);
    INSERT INTO booking VALUES (1, 9);";

const FOREIGN_KEY: &str = "ALTER TABLE booking ADD FOREIGN KEY (shift_id) REFERENCES shift (id)";

/// Two transactions that each run a query, and write if it returns `expected`.
struct Skew<'a> {
    database: &'a str,
    more_setup: &'a str,
    first: &'a str,
    check: &'a str,
    expected: u8,
    act: &'a str,
    never: &'a str,
}

const LEAVE: Skew<'static> = Skew {
    database: "postgres",
    more_setup: "",
    first: "SELECT 1",
    check: "SELECT count(*) AS n FROM doctor WHERE ward = 5 AND on_call",
    expected: 2,
    act: "UPDATE doctor SET on_call = false WHERE id = 1 + :process.index % 2",
    never: "SELECT 1 FROM doctor HAVING NOT bool_or(on_call)",
};

const BOOK: Skew<'static> = Skew {
    check: "SELECT count(*) AS n FROM booking WHERE shift_id = 1",
    expected: 1,
    act: "INSERT INTO booking VALUES (1, :process.index)",
    never: "SELECT 1 FROM booking HAVING count(*) > 2",
    ..LEAVE
};

impl Skew<'_> {
    fn fixes(&self) -> Fixes {
        let Skew {
            database,
            more_setup,
            first,
            check,
            expected,
            act,
            never,
        } = self;
        fixes_of(&format!(
            "title = 't'
            databases = ['{database}']
            isolation = ['repeatable read']
            setup = '''{SETUP} {more_setup}'''
            never = [{{ name = 'skew', sql = '{never}' }}]
            [[process]]
            name = 'w'
            count = 2
            step = [
                {{ sql = 'BEGIN' }},
                {{ name = 'first', sql = '{first}' }},
                {{ name = 'check', sql = '{check}' }},
                {{ when = 'check.n == {expected}', sql = '{act}' }},
                {{ sql = 'COMMIT' }},
            ]"
        ))
    }

    /// Returns the SQL of the dummy write. If there is none, another change must have passed its trial.
    fn write(&self) -> Option<String> {
        let fix = self.fixes().found.remove(0);
        let is_write = matches!(fix.change, Change::DummyWrite { .. });
        is_write.then(|| fix.statements[0].before.clone().unwrap())
    }
}

fn fixes_of(text: &str) -> Fixes {
    let scenario = Scenario::parse(Source::new("t.toml", text)).unwrap();
    let mut cases = scenario.cases.iter();
    let case = cases.find(|case| case.isolation.name() == "repeatable read");
    let (fixes, failures) = checked_fixes(&scenario, case.unwrap());
    assert_eq!(failures, [""; 0]);
    fixes
}

#[test]
fn a_count_of_rows_that_others_change_gets_a_write_of_those_rows() {
    assert_eq!(
        words(&LEAVE.fixes()),
        "remedy: write the checked rows of `doctor` before step `check` of `w`, and retry after error \
         40001 (serialization failure) [UPDATE doctor SET ward = ward WHERE ward = 5 AND on_call] [This \
         write changes no value. It makes the transactions conflict, so that they can stay at REPEATABLE \
         READ. Give it the same values as the check. It protects the rows that already match, and does \
         not keep others from being added.] [Also checked, as an alternative: run every transaction at \
         SERIALIZABLE, and retry after error 40001 (serialization failure).]"
    );
}

#[test]
fn the_link_node_of_lnd_is_written_by_the_opener_alone() {
    let fixes = fixes_of(include_str!(
        "../../../../../scenarios/skew/c01-link-node.toml"
    ));
    let [statement] = &fixes.found[0].statements[..] else {
        panic!("{fixes:?}");
    };
    assert_eq!(statement.sender.process, "opener");
    let expected = "UPDATE node SET body = body WHERE peer = 'p'";
    assert_eq!(statement.before.as_deref(), Some(expected));
}

#[test]
fn a_parent_without_a_foreign_key_is_written_if_the_other_process_uses_it() {
    let text = include_str!("../../../../../scenarios/skew/c08-evaluate-against-commit.toml");
    let fixes = fixes_of(text);
    let expected = "UPDATE session SET body = body WHERE id = 1";
    assert_eq!(
        fixes.found[0].statements[0].before.as_deref(),
        Some(expected)
    );
}

#[test]
fn rows_that_an_update_can_make_match_are_written_too() {
    // Writing only the doctors on call would pass here, but not in a ward that has none.
    let join = Skew {
        act: "UPDATE doctor SET on_call = true WHERE id = 3 + :process.index % 2",
        never: "SELECT 1 FROM doctor WHERE on_call HAVING count(*) > 3",
        ..LEAVE
    };
    let expected = "UPDATE doctor SET ward = ward WHERE ward = 5";
    assert_eq!(join.write().as_deref(), Some(expected));
    let check = "SELECT count(*) AS n FROM doctor WHERE on_call";
    assert_eq!(Skew { check, ..join }.write(), None);
}

#[test]
fn new_rows_get_a_write_of_a_parent_that_is_known_to_exist() {
    let expected = Some("UPDATE shift SET room = room WHERE id = 1");
    let more_setup = FOREIGN_KEY;
    assert_eq!(Skew { more_setup, ..BOOK }.write().as_deref(), expected);
    let first = "SELECT room FROM shift WHERE id = 1";
    assert_eq!(Skew { first, ..BOOK }.write().as_deref(), expected);
    // Writing the existing booking would pass here, but not for a shift that has none.
    assert_eq!(BOOK.write(), None);
}

#[test]
fn a_row_that_the_check_does_not_determine_is_written_only_if_it_is_fixed() {
    let check = "SELECT count(*) AS n FROM booking";
    for (first, expected) in [
        (
            "SELECT room FROM settings",
            Some("UPDATE settings SET room = room"),
        ),
        (
            "SELECT room FROM settings WHERE id = 1",
            Some("UPDATE settings SET room = room WHERE id = 1"),
        ),
        (
            "SELECT room FROM shift WHERE id = 2 FOR UPDATE",
            Some("UPDATE shift SET room = room WHERE id = 2"),
        ),
        // Each of these rows is shared only because of the data of this case.
        ("SELECT room FROM shift WHERE id = 2", None),
        ("SELECT room FROM settings WHERE room = 2", None),
        (
            "SELECT room FROM settings WHERE id <> :process.index + 7",
            None,
        ),
        ("SELECT doctor FROM booking", None),
    ] {
        let skew = Skew {
            first,
            check,
            ..BOOK
        };
        assert_eq!(skew.write().as_deref(), expected, "{first}");
    }
}

#[test]
fn innodb_gets_no_dummy_write() {
    for database in ["mysql", "mariadb"] {
        let fixes = Skew {
            database,
            more_setup: FOREIGN_KEY,
            ..BOOK
        }
        .fixes();
        let mut tried = fixes
            .found
            .iter()
            .map(|fix| &fix.change)
            .chain(&fixes.rejected);
        assert!(fixes.tried > 0);
        assert!(!tried.any(|change| matches!(change, Change::DummyWrite { .. })));
    }
}

#[test]
fn a_write_that_a_trigger_suppresses_or_records_is_not_offered() {
    for body in [
        "RETURN NULL",
        "INSERT INTO doctor VALUES (7 + (SELECT max(id) FROM doctor)); RETURN NEW",
    ] {
        let more_setup = format!(
            "{FOREIGN_KEY};
            CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; END $$;
            CREATE TRIGGER f BEFORE UPDATE ON shift FOR EACH ROW EXECUTE FUNCTION f()"
        );
        let fixes = Skew {
            more_setup: &more_setup,
            ..BOOK
        }
        .fixes();
        let is_write = |change: &Change| matches!(change, Change::DummyWrite { .. });
        assert!(fixes.rejected.iter().any(is_write), "{body}");
        assert!(
            matches!(fixes.found[0].change, Change::Isolation { .. }),
            "{body}"
        );
    }
}
