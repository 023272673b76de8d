//! How to write each kind of fix in the common ORMs.

use std::collections::BTreeSet;

use rowlock_model::Isolation;

use super::{Change, Fix, Orm, Sender};

/// The code with which one ORM expresses each kind of fix. `TABLE` and `COLUMN` are placeholders
/// for names in the database, and `Model` represents the class of a table.
struct Spelling {
    name: &'static str,
    /// The code that adds `FOR UPDATE` to a query, and the code that adds `FOR UPDATE OF` its first
    /// table. It is `None` if the ORM can lock rows only in raw SQL.
    lock: Option<(&'static str, &'static str)>,
    /// A query that locks one row. It is written so that it executes immediately, even in an ORM
    /// whose queries are lazy.
    parent: &'static str,
    /// The construct that runs several statements in one transaction.
    transaction: &'static str,
    order: &'static str,
    unique: &'static str,
}

impl Spelling {
    /// Returns the code that locks the rows of a query. With `has_table`, it locks only those of
    /// the query's first table.
    fn lock_code(&self, has_table: bool) -> &'static str {
        match self.lock {
            Some((_, of_table)) if has_table => of_table,
            Some((plain, _)) => plain,
            None => "FOR UPDATE in $queryRaw",
        }
    }
}

fn spelling(orm: Orm) -> Spelling {
    match orm {
        Orm::Django => Spelling {
            name: "Django",
            lock: Some((".select_for_update()", ".select_for_update(of=[\"self\"])")),
            parent: "Model.objects.select_for_update().get(COLUMN=...)",
            transaction: "transaction.atomic()",
            order: ".order_by(\"COLUMN\")",
            unique: "UniqueConstraint(fields=[...], name=...) in Meta.constraints",
        },
        Orm::SqlAlchemy => Spelling {
            name: "SQLAlchemy",
            lock: Some((
                ".with_for_update(), or with_for_update=True in get()",
                ".with_for_update(of=Model)",
            )),
            parent: "session.execute(select(Model).filter_by(COLUMN=...).with_for_update())",
            transaction: "begin(), without AUTOCOMMIT",
            order: ".order_by(Model.COLUMN)",
            unique: "UniqueConstraint(...) in __table_args__",
        },
        Orm::Sequelize => Spelling {
            name: "Sequelize",
            lock: Some((
                "{ transaction, lock: true }",
                "{ transaction, lock: { level: 'UPDATE', of: Model } }",
            )),
            parent: "await Model.findOne({ where: { COLUMN }, transaction, lock: true })",
            transaction: "sequelize.transaction(), and pass { transaction } to each",
            order: "{ order: ['COLUMN'] }",
            unique: "indexes: [{ unique: true, fields: [...] }]",
        },
        Orm::TypeOrm => Spelling {
            name: "TypeORM",
            lock: Some((
                "{ where, lock: { mode: 'pessimistic_write' } } in find() or findOne()",
                ".setLock('pessimistic_write', undefined, ['\"alias\"'])",
            )),
            parent: "await manager.findOne(Model, { where: { COLUMN }, lock: { mode: \
                     'pessimistic_write' } })",
            transaction: "dataSource.transaction(), through its manager",
            order: "{ order: { COLUMN: 'ASC' } }",
            unique: "@Unique([...])",
        },
        Orm::Drizzle => Spelling {
            name: "Drizzle",
            // The queries of `db.query` cannot lock.
            lock: Some((
                ".select().from(table).where(...).for('update')",
                ".select().from(table).where(...).for('update', { of: table })",
            )),
            parent: "await tx.select().from(TABLE).where(eq(TABLE.COLUMN, ...)).for('update')",
            transaction: "db.transaction(), through its tx",
            order: ".orderBy(table.COLUMN)",
            unique: "unique().on(...)",
        },
        Orm::Knex => Spelling {
            name: "Knex",
            lock: Some((".forUpdate()", ".forUpdate('table')")),
            parent: "await trx('TABLE').where({ COLUMN }).forUpdate()",
            transaction: "knex.transaction(), through its trx",
            order: ".orderBy('COLUMN')",
            unique: "table.unique([...])",
        },
        Orm::MikroOrm => Spelling {
            name: "MikroORM",
            lock: Some((
                "{ lockMode: LockMode.PESSIMISTIC_WRITE }",
                "{ lockMode: LockMode.PESSIMISTIC_WRITE, lockTableAliases: [alias] }",
            )),
            parent: "await em.findOne(Model, { COLUMN }, { lockMode: LockMode.PESSIMISTIC_WRITE })",
            transaction: "em.transactional()",
            order: "{ orderBy: { COLUMN: 'asc' } }",
            unique: "@Unique({ properties: [...] })",
        },
        Orm::Prisma => Spelling {
            name: "Prisma",
            lock: None,
            parent: "await tx.$queryRaw`SELECT 1 FROM TABLE WHERE COLUMN = ${value} FOR UPDATE`",
            transaction: "prisma.$transaction(), through its tx",
            order: "ORDER BY COLUMN in $queryRaw",
            unique: "@@unique([...])",
        },
        Orm::SeaOrm => Spelling {
            name: "SeaORM",
            lock: Some((
                ".lock_exclusive()",
                "QueryTrait::query(&mut select).lock_with_tables(LockType::Update, [Entity])",
            )),
            // SeaORM's prelude lacks `ExprTrait`, so `.eq()` would be the method of `PartialEq`.
            parent: "Entity::find().filter(ExprTrait::eq(Expr::col(\"COLUMN\"), ...))\
                     .lock_exclusive().one(&txn).await?",
            transaction: "db.begin(), through its transaction",
            order: ".order_by_asc(Expr::col(\"COLUMN\"))",
            unique: "manager.create_index(Index::create().unique()...) in a migration",
        },
        Orm::Diesel => Spelling {
            name: "Diesel",
            lock: Some((".for_update()", "FOR UPDATE OF in sql_query()")),
            parent: "TABLE::table.filter(TABLE::COLUMN.eq(...)).for_update().execute(conn)?",
            transaction: "conn.transaction()",
            order: ".order(COLUMN)",
            unique: "CREATE UNIQUE INDEX in the up.sql of a migration",
        },
    }
}

fn isolation(orm: Orm, level: Isolation) -> String {
    let lower = level.name();
    let upper = level.name().to_uppercase();
    let constant = upper.replace(' ', "_");
    match orm {
        Orm::Django => format!(
            "\"isolation_level\": IsolationLevel.{constant} (\"{lower}\" on MySQL) in the OPTIONS \
             of the database"
        ),
        Orm::SqlAlchemy => format!("create_engine(..., isolation_level=\"{upper}\")"),
        Orm::Sequelize => format!("transaction({{ isolationLevel: '{upper}' }}, ...)"),
        Orm::TypeOrm => format!("transaction('{upper}', ...)"),
        Orm::Drizzle | Orm::Knex => format!("transaction(..., {{ isolationLevel: '{lower}' }})"),
        Orm::MikroOrm => {
            format!("transactional(..., {{ isolationLevel: IsolationLevel.{constant} }})")
        }
        Orm::Prisma => format!("$transaction(..., {{ isolationLevel: '{level:?}' }})"),
        Orm::SeaOrm => format!("db.begin_with_config(Some(IsolationLevel::{level:?}), None)"),
        Orm::Diesel => format!(
            "conn.build_transaction().{}().run(...), or on MySQL, \
             sql_query(\"SET TRANSACTION ISOLATION LEVEL {upper}\") just before conn.transaction()",
            constant.to_lowercase()
        ),
    }
}

/// Returns one line on how to catch a duplicate key.
pub(super) fn duplicate(orm: Orm) -> String {
    let text = match orm {
        Orm::Django => "catch IntegrityError around transaction.atomic(), or use get_or_create()",
        Orm::SqlAlchemy => "catch IntegrityError around session.begin_nested()",
        Orm::Sequelize => "catch UniqueConstraintError, or use findOrCreate()",
        Orm::TypeOrm => "catch QueryFailedError, and test its driverError.code",
        Orm::Drizzle => "use .onConflictDoNothing(), or .ignore() on MySQL, and test the result",
        Orm::Knex => "use .onConflict().ignore(), and test the result",
        Orm::MikroOrm => "catch UniqueConstraintViolationException",
        Orm::Prisma => "catch the error with the code P2002",
        Orm::SeaOrm => "match SqlErr::UniqueConstraintViolation in the error's sql_err()",
        Orm::Diesel => {
            "match DatabaseErrorKind::UniqueViolation, or use .on_conflict_do_nothing() and test \
             the result"
        }
    };
    format!("{}: {text}", spelling(orm).name)
}

/// Returns one line on how to keep rows locked from a query until the write that relies on it.
pub(super) fn locked_rows(orm: Orm) -> String {
    let spelling = spelling(orm);
    // Django silently drops the lock from `count()` and `aggregate()`, and PostgreSQL rejects it.
    format!(
        "{}: load the rows themselves, not their count or sum, with {}, and run the query and the \
         write in {}",
        spelling.name,
        spelling.lock_code(false),
        spelling.transaction
    )
}

/// Returns a line that says how to write `fix` in the program's ORM, such as
/// `Django: .select_for_update()`. Returns `None` if the statements are raw SQL.
///
/// The ORM is taken from the call stacks of the changed statements. If those are unknown, `orms`
/// lists the candidates. With several ORMs, the line has a shortened instruction for each.
pub(super) fn line(fix: &Fix, orms: &[Orm]) -> Option<String> {
    // The ORM of a migration can be known without a call stack, from its tool's version table, such
    // as `django_migrations`.
    let is_of_schema = super::migration::is_of_schema(&fix.change);
    let is_known =
        |sender: &Sender| !sender.locations.is_empty() || (is_of_schema && sender.orm.is_some());
    let orms = if fix.statements.iter().any(|s| is_known(&s.sender)) {
        BTreeSet::from_iter(fix.statements.iter().filter_map(|s| s.sender.orm))
    } else {
        BTreeSet::from_iter(orms.iter().copied())
    };
    let each = orms.iter().filter_map(|orm| {
        let text = edit(fix, *orm, orms.len() == 1)?;
        let is_alembic = *orm == Orm::SqlAlchemy && is_of_schema;
        let name = if is_alembic {
            "Alembic"
        } else {
            spelling(*orm).name
        };
        Some(format!("{name}: {text}"))
    });
    each.reduce(|all, next| format!("{all}; {next}"))
}

fn edit(fix: &Fix, orm: Orm, is_in_full: bool) -> Option<String> {
    let spelling = spelling(orm);
    let are_row_queries = fix.statements.iter().all(|s| s.is_row_query);
    let mut text = match &fix.change {
        // Django, for one, silently drops the lock from `count()` and `aggregate()`.
        Change::Lock { .. } | Change::RangeLock { .. } | Change::Order { .. }
            if !are_row_queries =>
        {
            is_in_full.then(|| "send the changed statement as raw SQL".to_owned())?
        }
        Change::Lock { clause } | Change::RangeLock { clause } => {
            spelling.lock_code(clause != "FOR UPDATE").to_owned()
        }
        Change::ParentLock { table, key } if is_in_full => {
            let query = spelling.parent.replace("TABLE", table);
            format!(
                "lock the row of `{table}` first, by using {} in an earlier query that loads it, \
                 or by running {}",
                spelling.lock_code(false),
                query.replace("COLUMN", key)
            )
        }
        Change::ParentLock { .. } => spelling.lock_code(false).to_owned(),
        // An ORM may send nothing when it saves an unchanged object.
        Change::DummyWrite { .. } => is_in_full.then(|| "send the UPDATE as raw SQL".to_owned())?,
        Change::SubqueryLock { .. } => return None,
        Change::Order { column } => spelling
            .order
            .replace("COLUMN", column.trim_matches(['"', '`'])),
        Change::UniqueIndex { uniqueness, .. }
            if uniqueness.has_expression || !uniqueness.filters.is_empty() =>
        {
            match orm {
                Orm::Django => {
                    "UniqueConstraint(expressions or fields, condition=Q(...), name=...)"
                }
                _ if is_in_full => "run this statement in a migration",
                _ => return None,
            }
            .to_owned()
        }
        Change::UniqueIndex { .. } if is_in_full => format!("{}, and migrate", spelling.unique),
        Change::UniqueIndex { .. } => spelling.unique.to_owned(),
        // The ORM's option may be only a default, which the changed statements would override.
        Change::Isolation {
            changes_default: false,
            ..
        } => return None,
        Change::Isolation { level, .. } => isolation(orm, *level),
        Change::BeginImmediate { .. } => return None,
        Change::TableLocks { .. } | Change::LockTimeout { .. } => {
            return super::migration::edit(fix, orm);
        }
    };
    if is_in_full && fix.adds_transaction() {
        text += &format!(", with all these statements in {}", spelling.transaction);
    } else if is_in_full && orm == Orm::Django && matches!(fix.change, Change::ParentLock { .. }) {
        // The checked transaction may belong to one caller only. Django rejects the lock for the
        // others, except on SQLite, so their tests may still pass.
        text += ". Every caller must run this code in transaction.atomic(), or it raises \
                 TransactionManagementError";
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_of_a_parent_row_warns_that_django_needs_a_transaction() {
        let fix = Fix {
            change: Change::ParentLock {
                table: "team".to_owned(),
                key: "id".to_owned(),
            },
            statements: Vec::new(),
            new_errors: Vec::new(),
            states: 0,
            runs: None,
            coverage: None,
            is_bounded: false,
            remaining: None,
            left_out: Default::default(),
        };
        let warns = |orm| line(&fix, &[orm]).unwrap().contains("Every caller");
        assert_eq!([Orm::Django, Orm::Knex].map(warns), [true, false]);
    }
}
