//! The database-independent structure of a session in a random program.

use std::rc::Rc;
use std::time::Duration;

use proptest::prelude::*;
use rowlock_engine::database::Engine;
use rowlock_explorer::{Control, Explorer, ProcessSpec, Worker};
use rowlock_model::plan::PlanMode;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::{Bounds, Limits};
use rowlock_model::{DbError, ErrorClass, Host, Isolation, Session, Value};

/// A statement of a random program.
pub(crate) trait RandomStatement {
    /// The error classes after which a retrying session starts over.
    const RETRIED: &'static [ErrorClass];

    /// Returns the SQL and its arguments. `register` is the value that the session read last.
    /// The client itself interprets `sleep SECONDS` and `timeout SECONDS SQL`.
    fn text(&self, register: i64) -> (String, Vec<Value>);
}

/// The text of a statement, in which `?` is bound to the last value read plus one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Template(pub(crate) String);

impl RandomStatement for Template {
    const RETRIED: &'static [ErrorClass] = &[ErrorClass::Serialization, ErrorClass::Deadlock];

    fn text(&self, register: i64) -> (String, Vec<Value>) {
        let args = if self.0.contains('?') {
            vec![Value::Int(register + 1)]
        } else {
            Vec::new()
        };
        (self.0.clone(), args)
    }
}

/// The statements and transaction behavior of a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Script<S> {
    /// The statement that begins its transaction, or `None` for autocommit.
    pub(crate) begin: Option<&'static str>,
    pub(crate) rolls_back: bool,
    /// Whether the session starts over after a retryable error.
    pub(crate) retries: bool,
    pub(crate) statements: Vec<S>,
}

impl<S: RandomStatement + Clone + 'static> Script<S> {
    /// Returns a process that runs the script.
    pub(crate) fn process(&self, label: String) -> ProcessSpec {
        let shared = Rc::new(self.clone());
        let step = move |worker: Worker, (): ()| Rc::clone(&shared).work(worker);
        // These programs are searched many times over. `clock::random` tests the slow clock
        // experiment.
        ProcessSpec::steps(label, (), step).with_stored_deadlines()
    }

    async fn work(self: Rc<Self>, mut worker: Worker) -> Control<()> {
        let mut session = worker.session();
        let Err(error) = self.run(&worker.host, &mut session).await else {
            return Control::Done;
        };
        if self.begin.is_some() && error.class != ErrorClass::ConnectionLost {
            let _ = session.execute("ROLLBACK", &[]).await;
        }
        if self.retries && S::RETRIED.contains(&error.class) {
            Control::Again(())
        } else {
            Control::Done
        }
    }

    async fn run(&self, host: &impl Host, session: &mut impl Session) -> Result<(), DbError> {
        if let Some(begin) = self.begin {
            session.execute(begin, &[]).await?;
        }
        let mut register = 0;
        for statement in &self.statements {
            let (text, args) = statement.text(register);
            let seconds = |n: &str| Duration::from_secs(n.parse().expect("a number of seconds"));
            let result = match text.splitn(3, ' ').collect::<Vec<_>>()[..] {
                ["sleep", n] => {
                    host.sleep(seconds(n)).await;
                    continue;
                }
                ["timeout", n, sql] => {
                    match host.timeout(seconds(n), session.execute(sql, &args)).await {
                        Ok(result) => result?,
                        Err(_) => continue,
                    }
                }
                _ => session.execute(&text, &args).await?,
            };
            if let Some(read) = result.scalar().and_then(Value::as_int) {
                register = read;
            }
        }
        if self.begin.is_some() {
            let end = if self.rolls_back {
                "ROLLBACK"
            } else {
                "COMMIT"
            };
            session.execute(end, &[]).await?;
        }
        Ok(())
    }
}

/// A script and the isolation level of its session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Client<S> {
    pub(crate) isolation: Isolation,
    pub(crate) script: Script<S>,
}

impl<S: RandomStatement + Clone + 'static> Client<S> {
    /// Returns a process that runs the client.
    pub(crate) fn process(&self, label: String) -> ProcessSpec {
        self.script.process(label).isolation(self.isolation)
    }
}

/// Generates a client with one to three statements.
pub(crate) fn client<S: RandomStatement + std::fmt::Debug>(
    isolation: impl Strategy<Value = Isolation>,
    begin: impl Strategy<Value = Option<&'static str>>,
    statement: impl Strategy<Value = S>,
) -> impl Strategy<Value = Client<S>> {
    let script = (
        begin,
        prop::bool::weighted(0.15),
        prop::bool::weighted(0.3),
        prop::collection::vec(statement, 1..=3),
    )
        .prop_map(|(begin, rolls_back, retries, statements)| Script {
            begin,
            rolls_back,
            retries,
            statements,
        });
    (isolation, script).prop_map(|(isolation, script)| Client { isolation, script })
}

const SETUP: &str = "CREATE TABLE a (id INT PRIMARY KEY, v INT NOT NULL); \
    CREATE TABLE b (id INT PRIMARY KEY, v INT NOT NULL UNIQUE); \
    INSERT INTO a VALUES (1, 0), (2, 0); INSERT INTO b VALUES (1, 0), (2, 10)";

/// Returns an explorer for a SQL program, without any clients.
pub(crate) fn explorer<D: Engine + Clone>(database: D, bounds: Bounds) -> Explorer {
    Explorer::new(database)
        .setup(SETUP)
        .allow_no_contention()
        .allow_blocked_forever()
        .no_deadlock()
        .never("a stays small", "SELECT id FROM a WHERE v > 2")
        .at_end("b ends small", "SELECT id FROM b WHERE v = 2")
        .limits(Limits {
            states: 100_000,
            ..Limits::default()
        })
        .bounds(bounds)
        // `varied.rs` turns preemption on.
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default)
}

/// Adds clients. Adjacent identical clients become instances of one process.
pub(crate) fn with_clients<C: PartialEq>(
    mut explorer: Explorer,
    clients: &[C],
    process: impl Fn(String, &C) -> ProcessSpec,
) -> Explorer {
    let mut number = 0;
    for identical in clients.chunk_by(PartialEq::eq) {
        let process = process(format!("client{number}"), &identical[0]);
        explorer = explorer.add(process.count(identical.len()));
        number += identical.len();
    }
    explorer
}

/// Generates two independent clients, two identical ones, or three shortened ones of which two are
/// identical.
pub(crate) fn clients<C: Strategy + 'static>(
    client: impl Fn() -> C,
    shorten: fn(&mut C::Value),
) -> impl Strategy<Value = Vec<C::Value>>
where
    C::Value: Clone,
{
    prop_oneof![
        3 => (client(), client()).prop_map(|(a, b)| vec![a, b]),
        1 => client().prop_map(|a| vec![a.clone(), a]),
        1 => (client(), client()).prop_map(move |(mut a, mut b)| {
            shorten(&mut a);
            shorten(&mut b);
            vec![a.clone(), a, b]
        }),
    ]
}

/// Generates a fault budget: usually no fault, otherwise one.
pub(crate) fn bounds() -> impl Strategy<Value = Bounds> {
    let bounds = prop_oneof![
        6 => Just((0, 0, 0, 0)),
        2 => Just((1, 0, 0, 0)),
        1 => Just((0, 1, 0, 0)),
        1 => Just((0, 0, 1, 0)),
        1 => Just((0, 0, 0, 1)),
    ];
    bounds.prop_map(|(crashes, kills, drops, clock)| Bounds {
        crashes,
        kills,
        drops,
        clock,
        ..Bounds::default()
    })
}
