//! How the common ORMs spell a change. A connection does not tell which ORM has opened it, so all
//! those of the program's language are listed.

use rowlock_model::Isolation;

use super::{Change, Fix, Language};

/// Returns one line for each ORM of Python, or one line for all those of Node.js.
pub(super) fn lines(fix: &Fix, language: Language) -> Vec<String> {
    let spellings = match language {
        Language::Python => python(fix),
        Language::Node => node(&fix.change),
    };
    let each = spellings.iter().map(|(orm, text)| format!("{orm}: {text}"));
    match language {
        Language::Node if !spellings.is_empty() => vec![Vec::from_iter(each).join("; ")],
        _ => each.collect(),
    }
}

/// Returns whether a change adds a plain `FOR UPDATE`.
fn is_plain_lock(change: &Change) -> bool {
    match change {
        Change::Lock { clause } => clause == "FOR UPDATE",
        change => matches!(change, Change::ParentLock { .. }),
    }
}

fn python(fix: &Fix) -> Vec<(&'static str, String)> {
    let (django, sqlalchemy) = match &fix.change {
        change if is_plain_lock(change) => match fix.adds_transaction() {
            true => (
                ".select_for_update() inside transaction.atomic()".to_owned(),
                ".with_for_update() inside begin(), without AUTOCOMMIT".to_owned(),
            ),
            false => (
                ".select_for_update()".to_owned(),
                ".with_for_update()".to_owned(),
            ),
        },
        Change::Lock { .. } => (
            ".select_for_update(of=(\"self\",))".to_owned(),
            ".with_for_update(of=Model)".to_owned(),
        ),
        Change::UniqueIndex { .. } => (
            "UniqueConstraint in Meta.constraints".to_owned(),
            "UniqueConstraint in __table_args__".to_owned(),
        ),
        Change::Isolation { level } => (
            "\"isolation_level\" in the OPTIONS of the database".to_owned(),
            format!("isolation_level=\"{}\"", level.name().to_uppercase()),
        ),
        _ => return Vec::new(),
    };
    vec![("Django", django), ("SQLAlchemy", sqlalchemy)]
}

fn node(change: &Change) -> Vec<(&'static str, String)> {
    let spellings = match change {
        change if is_plain_lock(change) => [
            "{ transaction, lock: true }",
            "{ lock: { mode: 'pessimistic_write' } }",
            ".for('update')",
            ".forUpdate()",
            "only with $queryRaw",
        ]
        .map(str::to_owned),
        Change::UniqueIndex { .. } => [
            "indexes: [{ unique: true, fields }]",
            "@Unique([...])",
            "unique().on(...)",
            "table.unique([...])",
            "@@unique([...])",
        ]
        .map(str::to_owned),
        Change::Isolation { level } => {
            let (lower, upper) = (level.name(), level.name().to_uppercase());
            let prisma = match level {
                Isolation::ReadUncommitted => "ReadUncommitted",
                Isolation::ReadCommitted => "ReadCommitted",
                Isolation::RepeatableRead => "RepeatableRead",
                Isolation::Serializable => "Serializable",
            };
            [
                format!("{{ isolationLevel: '{upper}' }}"),
                format!("transaction('{upper}', ...)"),
                format!("{{ isolationLevel: '{lower}' }}"),
                format!("{{ isolationLevel: '{lower}' }}"),
                format!("{{ isolationLevel: '{prisma}' }}"),
            ]
        }
        _ => return Vec::new(),
    };
    let orms = ["Sequelize", "TypeORM", "Drizzle", "Knex", "Prisma"];
    orms.into_iter().zip(spellings).collect()
}
