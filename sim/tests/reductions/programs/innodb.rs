//! Random programs for MySQL and MariaDB, with every kind of fault.

use proptest::prelude::*;
use rowlock_explorer::Explorer;
use rowlock_model::Isolation;
use rowlock_model::verdict::Bounds;
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;

use super::script::{self, Template};

type Client = script::Client<Template>;

/// A random program for MySQL or MariaDB.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    flavor: Flavor,
    pub(crate) clients: Vec<Client>,
    bounds: Bounds,
}

/// A table with an auto-increment key and a non-unique index, and a child table of `a`.
const MORE_TABLES: &str = "\
    CREATE TABLE c (id INT AUTO_INCREMENT PRIMARY KEY, v INT NOT NULL, KEY v (v)); \
    INSERT INTO c (v) VALUES (0), (10); \
    CREATE TABLE d (id INT PRIMARY KEY, a INT, \
        FOREIGN KEY (a) REFERENCES a (id) ON DELETE CASCADE); \
    INSERT INTO d VALUES (1, 1)";

impl Program {
    /// Returns an explorer for the program.
    pub(crate) fn explorer(&self) -> Explorer {
        let database = MySql::new(self.flavor);
        let explorer = script::explorer(database, self.bounds.clone()).setup(MORE_TABLES);
        script::with_clients(explorer, &self.clients, |label, client| {
            client.process(label)
        })
    }
}

fn table() -> impl Strategy<Value = &'static str> {
    prop_oneof![Just("a"), Just("b"), Just("c")]
}

fn read() -> impl Strategy<Value = String> {
    let row = || (table(), 1..=3i64);
    let strength = prop_oneof![
        Just("FOR UPDATE"),
        Just("LOCK IN SHARE MODE"),
        Just("FOR UPDATE NOWAIT"),
        Just("FOR UPDATE SKIP LOCKED"),
    ];
    prop_oneof![
        2 => row().prop_map(|(t, id)| format!("SELECT v FROM {t} WHERE id = {id}")),
        1 => table().prop_map(|t| format!("SELECT count(*) FROM {t} WHERE v > 0")),
        2 => (row(), strength).prop_map(|((t, id), mode)| format!("SELECT v FROM {t} WHERE id = {id} {mode}")),
        1 => row().prop_map(|(t, k)| format!("SELECT id FROM {t} WHERE v >= {k} FOR UPDATE")),
        1 => row().prop_map(|(t, k)| format!("SELECT id FROM {t} WHERE id <= {k} ORDER BY id DESC FOR UPDATE")),
        2 => table().prop_map(|t| {
            format!("SELECT id FROM {t} WHERE v < 2 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
        }),
    ]
}

fn write() -> impl Strategy<Value = String> {
    let row = || (table(), 1..=3i64);
    prop_oneof![
        3 => row().prop_map(|(t, id)| format!("UPDATE {t} SET v = v + 1 WHERE id = {id}")),
        1 => row().prop_map(|(t, id)| format!("UPDATE {t} SET v = ? WHERE id = {id}")),
        1 => row().prop_map(|(t, k)| format!("UPDATE {t} SET v = v + 1 WHERE v < {k}")),
        2 => row().prop_map(|(t, id)| format!("INSERT INTO {t} VALUES ({id}, ?)")),
        1 => row().prop_map(|(t, id)| format!("INSERT IGNORE INTO {t} VALUES ({id}, ?)")),
        1 => row().prop_map(|(t, id)| format!("REPLACE INTO {t} VALUES ({id}, ?)")),
        1 => row().prop_map(|(t, id)| {
            format!("INSERT INTO {t} VALUES ({id}, ?) ON DUPLICATE KEY UPDATE v = v + 1")
        }),
        1 => Just("INSERT INTO c (v) VALUES (?)".to_owned()),
        2 => row().prop_map(|(t, id)| format!("DELETE FROM {t} WHERE id = {id}")),
        1 => row().prop_map(|(t, k)| format!("DELETE FROM {t} WHERE v = {k}")),
        1 => (1..=2i64, 1..=3i64).prop_map(|(id, a)| format!("INSERT INTO d VALUES ({id}, {a})")),
    ]
}

fn statement() -> impl Strategy<Value = Template> {
    let lock = prop_oneof![
        Just("GET_LOCK('x', 10)"),
        Just("GET_LOCK('y', 0)"),
        Just("RELEASE_LOCK('x')"),
        Just("IS_FREE_LOCK('y')"),
    ];
    let other = prop_oneof![
        3 => lock.prop_map(|call| format!("SELECT {call}")),
        1 => Just("SAVEPOINT s".to_owned()),
        1 => Just("ALTER TABLE a ADD COLUMN w INT".to_owned()),
        1 => Just("TRUNCATE b".to_owned()),
        1 => Just("SELECT LAST_INSERT_ID()".to_owned()),
    ];
    prop_oneof![5 => read(), 8 => write(), 1 => other].prop_map(Template)
}

fn client() -> impl Strategy<Value = Client> {
    let isolation = prop_oneof![
        3 => Just(Isolation::RepeatableRead),
        3 => Just(Isolation::ReadCommitted),
        1 => Just(Isolation::Serializable),
        1 => Just(Isolation::ReadUncommitted),
    ];
    let begin = prop_oneof![
        2 => Just(None),
        4 => Just(Some("BEGIN")),
        1 => Just(Some("START TRANSACTION WITH CONSISTENT SNAPSHOT")),
    ];
    script::client(isolation, begin, statement())
}

/// Generates programs with two or three sessions, two of which may be identical.
pub(crate) fn programs() -> impl Strategy<Value = Program> {
    let flavors = prop_oneof![
        2 => Just(Flavor::MYSQL),
        1 => Just(Flavor::MARIADB_10_11),
        1 => Just(Flavor::MARIADB_11_8),
    ];
    let clients = script::clients(client, |client| client.script.statements.truncate(2));
    (flavors, clients, script::bounds()).prop_map(|(flavor, clients, bounds)| Program {
        flavor,
        clients,
        bounds,
    })
}
