//! The checks that the server makes when it compiles a PL/pgSQL body.

use std::cell::RefCell;
use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::DbError;

use super::{Block, Declaration, RowSource, Stmt, Target};

/// What a body returns, which determines the valid forms of `RETURN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultKind {
    /// The value of an expression, or the row of a trigger.
    Value,
    /// Nothing, as a function that returns `void` or a `DO` block.
    Void,
    /// Nothing, as a procedure.
    Procedure,
    /// The values of its `OUT` arguments.
    Outputs,
    /// A set.
    Set {
        /// Whether its rows consist of `OUT` arguments or the columns of `RETURNS TABLE`.
        has_outputs: bool,
    },
}

impl Block {
    /// Checks the `RETURN` statements.
    ///
    /// # Errors
    /// Returns 42804 or 42601 for one that does not fit `result`.
    pub fn check_returns(&self, result: ResultKind) -> Result<(), DbError> {
        visit_block(self, &|statement| check_return(statement, result))
    }

    /// Checks the syntax of the embedded SQL statements.
    ///
    /// # Errors
    /// Returns 42601 for one that is certainly invalid.
    pub fn check_syntax(&self) -> Result<(), DbError> {
        visit_block(self, &|statement| {
            let (Stmt::Sql(text, _)
            | Stmt::ReturnQuery(RowSource::Query(text))
            | Stmt::ForRows {
                rows: RowSource::Query(text),
                ..
            }) = statement
            else {
                return Ok(());
            };
            match crate::parse::parse(text) {
                Err(error)
                    if &*error.code == "42601"
                        && (!error.is_parser_failure() || crate::parse::is_ungrammatical(text)) =>
                {
                    // Its position is relative to the embedded statement.
                    Err(DbError::postgres("42601", error.message))
                }
                _ => Ok(()),
            }
        })
    }

    /// Checks the targets of `GET DIAGNOSTICS`. `rows` names the arguments of a composite type.
    ///
    /// # Errors
    /// Returns 42601 if a target is such an argument.
    pub fn check_diagnostics(&self, rows: &[Arc<str>]) -> Result<(), DbError> {
        visit_block(self, &|statement| {
            let Stmt::GetDiagnostics(items) = statement else {
                return Ok(());
            };
            for (target, _) in items {
                if let Target::Variable(name) = target
                    && rows.contains(name)
                    && !self.declares(name)
                {
                    let message = format!("\"{name}\" is not a scalar variable");
                    return Err(DbError::postgres("42601", message));
                }
            }
            Ok(())
        })
    }

    /// Returns whether this block or one inside it declares a variable.
    fn declares(&self, name: &str) -> bool {
        let mut is_found = false;
        self.for_each_declaration(|declaration| is_found |= *declaration.name == *name);
        is_found
    }

    /// Calls `action` with the declarations of this block, and then with those of all blocks inside it.
    pub fn for_each_declaration(&self, mut action: impl FnMut(&Declaration)) {
        self.declarations.iter().for_each(&mut action);
        let action = RefCell::new(action);
        let _ = visit_block(self, &|statement| {
            if let Stmt::Block(block) = statement {
                block
                    .declarations
                    .iter()
                    .for_each(&mut *action.borrow_mut());
            }
            Ok(())
        });
    }
}

fn check_return(statement: &Stmt, result: ResultKind) -> Result<(), DbError> {
    use ResultKind::{Outputs, Procedure, Set, Value, Void};
    let (code, message) = match (statement, result) {
        (Stmt::Return(None), Value) | (Stmt::ReturnNext(None), Set { has_outputs: false }) => {
            ("42601", "missing expression at or near \";\"")
        }
        (Stmt::Return(Some(_)), Procedure) => {
            ("42601", "RETURN cannot have a parameter in a procedure")
        }
        (Stmt::Return(Some(_)), Void) => (
            "42804",
            "RETURN cannot have a parameter in function returning void",
        ),
        (Stmt::Return(Some(_)), Outputs) => (
            "42804",
            "RETURN cannot have a parameter in function with OUT parameters",
        ),
        (Stmt::Return(Some(_)), Set { .. }) => (
            "42804",
            "RETURN cannot have a parameter in function returning set",
        ),
        (Stmt::ReturnNext(Some(_)), Set { has_outputs: true }) => (
            "42804",
            "RETURN NEXT cannot have a parameter in function with OUT parameters",
        ),
        (Stmt::ReturnNext(_) | Stmt::ReturnQuery(_), Set { .. }) => return Ok(()),
        (Stmt::ReturnNext(_), _) => ("42804", "cannot use RETURN NEXT in a non-SETOF function"),
        (Stmt::ReturnQuery(_), _) => ("42804", "cannot use RETURN QUERY in a non-SETOF function"),
        _ => return Ok(()),
    };
    Err(DbError::postgres(code, message))
}

type Check<'c> = &'c dyn Fn(&Stmt) -> Result<(), DbError>;

fn visit_block(block: &Block, check: Check<'_>) -> Result<(), DbError> {
    visit(&block.body, check)?;
    let mut handlers = block.handlers.iter();
    handlers.try_for_each(|handler| visit(&handler.body, check))
}

fn visit(statements: &[Stmt], check: Check<'_>) -> Result<(), DbError> {
    statements.iter().try_for_each(|statement| {
        check(statement)?;
        stack::grow(|| match statement {
            Stmt::If {
                branches,
                otherwise,
                ..
            } => {
                let mut bodies = branches.iter().map(|(_, body)| body).chain(otherwise);
                bodies.try_for_each(|body| visit(body, check))
            }
            Stmt::Loop { body, .. }
            | Stmt::ForRange { body, .. }
            | Stmt::ForRows { body, .. }
            | Stmt::ForEach { body, .. } => visit(body, check),
            Stmt::Block(block) => visit_block(block, check),
            _ => Ok(()),
        })
    })
}
