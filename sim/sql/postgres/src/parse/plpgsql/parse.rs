//! The recursive descent parser for PL/pgSQL bodies.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use rowlock_engine::{interrupt, stack};
use rowlock_model::DbError;
use sqlparser::tokenizer::Token;

use super::{
    Block, Condition, Declaration, DeclaredAs, Diagnostic, Fragment, Handler, Into, Raise,
    RaiseKind, RaiseOption, RowSource, Stmt, Target, condition_sqlstate,
};
use crate::nesting::{MAX_BLOCK_DEPTH, too_deep};
use crate::parse::dialect::with_parser;
use crate::parse::tokens::{self, Tokens, is_keyword};
use crate::plan::qualified;

/// Parses a PL/pgSQL body.
///
/// # Errors
/// Returns a syntax error (42601) with its position in `text`, or an `unsupported` error.
pub fn parse(text: &str) -> Result<Block, DbError> {
    parse_body(text).map_err(|error| {
        super::cursor::misuse(text).unwrap_or_else(|| crate::parse::doubt::classify_token(error))
    })
}

fn parse_body(text: &str) -> Result<Block, DbError> {
    let all = tokens::tokenize(text)?;
    let mut reader = BodyParser {
        tokens: Tokens::new(text, &all, None),
        cursors: Vec::new(),
        last_span: 0..0,
        definitions: BTreeMap::new(),
    };
    if reader.tokens.peek() == Some(&Token::Sharp) {
        return reader.unsupported("a compiler option of plpgsql");
    }
    let label = reader.label()?;
    let block = reader.block(label)?;
    reader.tokens.eat(&Token::SemiColon);
    reader.tokens.expect_end()?;
    Ok(block)
}

struct BodyParser<'t> {
    tokens: Tokens<'t>,
    /// The declared cursors with their queries.
    cursors: Vec<(Arc<str>, Arc<str>)>,
    /// The bytes of the body that hold the SQL statement or expression that was parsed last.
    last_span: Range<usize>,
    /// The latest [definition](Fragment::definition) of each variable and cursor.
    definitions: BTreeMap<Arc<str>, Range<usize>>,
}

/// The keywords and tokens that end a SQL fragment when they appear outside parentheses.
struct Terminators<'u> {
    words: &'u [&'u str],
    tokens: &'u [Token],
}

const STATEMENT_END: Terminators<'static> = Terminators {
    words: &[],
    tokens: &[Token::SemiColon],
};

impl BodyParser<'_> {
    fn unsupported<T>(&self, feature: &str) -> Result<T, DbError> {
        Err(DbError::unsupported(feature, Some(self.tokens.position())))
    }

    /// Returns the fragment for a statement or an expression that has just been parsed.
    fn fragment(&self, sql: &str) -> Fragment {
        let span = self.last_span.clone();
        let name = fold_case(self.tokens.slice(span.start, span.end));
        Fragment {
            sql: sql.into(),
            span,
            definition: self.definitions.get(&name).cloned(),
        }
    }

    /// Records the text that has just been parsed as the definition of a variable or a cursor.
    fn define(&mut self, name: &Arc<str>) {
        self.definitions
            .insert(Arc::clone(name), self.last_span.clone());
    }

    /// Parses an optional `<<label>>`.
    fn label(&mut self) -> Result<Option<Arc<str>>, DbError> {
        if !self.tokens.eat(&Token::ShiftLeft) {
            return Ok(None);
        }
        let name = self.tokens.name()?;
        self.tokens.expect(&Token::ShiftRight)?;
        Ok(Some(name.into()))
    }

    fn block(&mut self, label: Option<Arc<str>>) -> Result<Block, DbError> {
        let mut declarations = Vec::new();
        while self.tokens.eat_word("DECLARE") {
            while self.tokens.peek_word().as_deref() != Some("BEGIN")
                && self.tokens.peek_word().as_deref() != Some("DECLARE")
            {
                if !self.cursor()? {
                    declarations.push(self.declaration()?);
                }
            }
        }
        self.tokens.expect_word("BEGIN")?;
        let body = self.statements(&["EXCEPTION", "END"])?;
        let mut handlers = Vec::new();
        if self.tokens.eat_word("EXCEPTION") {
            while self.tokens.eat_word("WHEN") {
                handlers.push(self.handler()?);
            }
        }
        self.tokens.expect_word("END")?;
        if matches!(self.tokens.peek(), Some(Token::Word(_))) {
            self.end_label(label.as_deref())?;
        }
        Ok(Block {
            label,
            declarations,
            body,
            handlers,
        })
    }

    fn end_label(&mut self, label: Option<&str>) -> Result<(), DbError> {
        let at = self.tokens.position();
        let name = self.tokens.name()?;
        if label != Some(&*name) {
            return Err(DbError::postgres(
                "42601",
                match label {
                    Some(label) => {
                        format!("end label \"{name}\" differs from block's label \"{label}\"")
                    }
                    None => format!("end label \"{name}\" specified for unlabeled block"),
                },
            )
            .at(at));
        }
        Ok(())
    }

    /// Parses `name CURSOR FOR query`, for use by a cursor `FOR` loop. Returns whether such a
    /// declaration was next.
    fn cursor(&mut self) -> Result<bool, DbError> {
        let is_cursor = |at| self.tokens.word_at(at).as_deref() == Some("CURSOR");
        let before = match (1..=3).find(|at| is_cursor(*at)) {
            Some(1) => &[][..],
            Some(2) => &["SCROLL"],
            Some(3) => &["NO", "SCROLL"],
            _ => return Ok(false),
        };
        let name = self.tokens.name()?.into();
        self.tokens.eat_words(before);
        self.tokens.expect_word("CURSOR")?;
        if self.tokens.peek() == Some(&Token::LParen) {
            return self.unsupported("cursor arguments");
        }
        if !self.tokens.eat_word("IS") {
            self.tokens.expect_word("FOR")?;
        }
        let query = self.text_until(&STATEMENT_END)?;
        self.tokens.expect(&Token::SemiColon)?;
        self.define(&name);
        self.cursors.push((name, query));
        Ok(true)
    }

    fn declaration(&mut self) -> Result<Declaration, DbError> {
        let name: Arc<str> = self.tokens.name()?.into();
        let mut declaration = Declaration {
            name,
            constant: false,
            not_null: false,
            ty: DeclaredAs::Record,
            default: None,
        };
        if self.tokens.eat_word("ALIAS") {
            self.tokens.expect_word("FOR")?;
            let of = self.variable_name()?;
            declaration.ty = DeclaredAs::Alias(of);
            self.tokens.expect(&Token::SemiColon)?;
            return Ok(declaration);
        }
        declaration.constant = self.tokens.eat_word("CONSTANT");
        if matches!(
            self.tokens.peek_word().as_deref(),
            Some("CURSOR" | "REFCURSOR" | "NO" | "SCROLL")
        ) {
            return self.unsupported("cursors in plpgsql");
        }
        declaration.ty = self.declared_type()?;
        if self.tokens.eat_words(&["NOT", "NULL"]) {
            declaration.not_null = true;
        }
        if self.tokens.eat_word("DEFAULT")
            || self.tokens.eat(&Token::Assignment)
            || self.tokens.eat(&Token::Eq)
        {
            declaration.default = Some(self.expression(&STATEMENT_END)?);
            self.define(&declaration.name);
        }
        self.tokens.expect(&Token::SemiColon)?;
        Ok(declaration)
    }

    fn declared_type(&mut self) -> Result<DeclaredAs, DbError> {
        if self.tokens.eat_word("RECORD") {
            return Ok(DeclaredAs::Record);
        }
        let at = self.tokens.position();
        let text = self.text_until(&Terminators {
            words: &["NOT", "DEFAULT", "COLLATE"],
            tokens: &[Token::SemiColon, Token::Assignment, Token::Eq],
        })?;
        if self.tokens.peek_word().as_deref() == Some("COLLATE") {
            return self.unsupported("COLLATE");
        }
        if let Some((name, kind)) = text.split_once('%') {
            let parts = name.trim().split('.').map(|part| fold_case(part.trim()));
            let parts: Vec<Arc<str>> = parts.collect();
            return match (kind.trim().to_ascii_lowercase().as_str(), &parts[..]) {
                ("rowtype", [_] | [_, _]) => Ok(DeclaredAs::RowOf(name.trim().into())),
                ("type", [table, column]) => {
                    Ok(DeclaredAs::ColumnOf(Arc::clone(table), Arc::clone(column)))
                }
                ("type", [schema, table, column]) => {
                    let table = qualified::full_name(schema, table);
                    Ok(DeclaredAs::ColumnOf(table.into(), Arc::clone(column)))
                }
                ("type", [variable]) => Ok(DeclaredAs::SameAs(Arc::clone(variable))),
                _ => {
                    Err(DbError::postgres("42601", format!("invalid type name \"{text}\"")).at(at))
                }
            };
        }
        let ty = with_parser(tokens::tokenize(&text)?, |parser| {
            let invalid = |_| DbError::postgres("42601", format!("invalid type name \"{text}\""));
            parser.parse_data_type().map_err(invalid)
        });
        Ok(DeclaredAs::Type(Box::new(ty.map_err(|e| e.at(at))?)))
    }

    fn handler(&mut self) -> Result<Handler, DbError> {
        let mut conditions = Vec::new();
        loop {
            let at = self.tokens.position();
            let name = self.tokens.name()?;
            conditions.push(match name.as_str() {
                "others" => Condition::Others,
                "sqlstate" => Condition::State(self.tokens.string()?.into()),
                name => Condition::State(condition(name, at)?),
            });
            if !self.tokens.eat_word("OR") {
                break;
            }
        }
        self.tokens.expect_word("THEN")?;
        let body = self.statements(&["WHEN", "END"])?;
        Ok(Handler { conditions, body })
    }

    /// Parses statements up to one of the keywords in `until`, which is not consumed.
    fn statements(&mut self, until: &[&str]) -> Result<Vec<Stmt>, DbError> {
        let start = self.tokens.position();
        let mut steps = Vec::new();
        loop {
            let word = self.tokens.peek_word();
            if word.as_deref().is_some_and(|w| until.contains(&w)) {
                // After a branch or a loop, it is unknown whether its assignments have run.
                self.definitions.retain(|_, span| span.start < start);
                return Ok(steps);
            }
            if self.tokens.is_end() {
                return Err(self.tokens.syntax_error());
            }
            interrupt::check()?;
            let step = stack::nested(MAX_BLOCK_DEPTH, || self.statement());
            steps.push(step.ok_or_else(|| too_deep(self.tokens.position()))??);
        }
    }

    fn statement(&mut self) -> Result<Stmt, DbError> {
        let label = self.label()?;
        let word = self.tokens.peek_word().unwrap_or_default();
        if self.begins_assignment() {
            return self.assignment();
        }
        match word.as_str() {
            "DECLARE" | "BEGIN" => {
                let block = self.block(label)?;
                self.tokens.expect(&Token::SemiColon)?;
                return Ok(Stmt::Block(Box::new(block)));
            }
            "LOOP" | "WHILE" | "FOR" | "FOREACH" => return self.loop_statement(label, &word),
            _ => {}
        }
        if label.is_some() {
            return Err(self.tokens.syntax_error());
        }
        match word.as_str() {
            "IF" => self.if_statement(),
            "CASE" => self.case(),
            "EXIT" | "CONTINUE" => self.exit_statement(&word),
            "RETURN" => self.return_statement(),
            "RAISE" => self.raise(),
            "ASSERT" => {
                self.tokens.advance();
                let condition = self.expression(&Terminators {
                    words: &[],
                    tokens: &[Token::SemiColon, Token::Comma],
                })?;
                let message = if self.tokens.eat(&Token::Comma) {
                    Some(self.expression(&STATEMENT_END)?)
                } else {
                    None
                };
                self.tokens.expect(&Token::SemiColon)?;
                Ok(Stmt::Assert(condition, message))
            }
            "PERFORM" | "CALL" => {
                self.tokens.advance();
                let text = self.text_until(&STATEMENT_END)?;
                self.tokens.expect(&Token::SemiColon)?;
                Ok(Stmt::Perform(self.fragment(&format!("SELECT {text}"))))
            }
            "EXECUTE" => {
                self.tokens.advance();
                let step = self.execute()?;
                self.tokens.expect(&Token::SemiColon)?;
                Ok(step)
            }
            "GET" => self.diagnostics(),
            "NULL" => {
                self.tokens.advance();
                self.tokens.expect(&Token::SemiColon)?;
                Ok(Stmt::Null)
            }
            "OPEN" | "FETCH" | "MOVE" | "CLOSE" => self.unsupported("cursors in plpgsql"),
            "COMMIT" | "ROLLBACK" => self.unsupported("COMMIT and ROLLBACK in plpgsql"),
            _ => self.sql(),
        }
    }

    /// Returns whether the next tokens are a name, optionally with a field, followed by `:=` or
    /// `=`.
    fn begins_assignment(&self) -> bool {
        let mut tokens = self.tokens.remaining();
        let named = matches!(tokens.next(), Some(Token::Word(_) | Token::Placeholder(_)));
        if !named {
            return false;
        }
        let mut token = tokens.next();
        while token == Some(&Token::Period) {
            tokens.next();
            token = tokens.next();
        }
        matches!(token, Some(Token::Assignment | Token::Eq | Token::LBracket))
    }

    fn assignment(&mut self) -> Result<Stmt, DbError> {
        let target = self.target()?;
        if self.tokens.peek() == Some(&Token::LBracket) {
            return self.unsupported("assignment to an array element");
        }
        self.tokens.advance();
        let value = self.expression(&STATEMENT_END)?;
        self.tokens.expect(&Token::SemiColon)?;
        if let Target::Variable(name) = &target {
            self.define(name);
        }
        Ok(Stmt::Assign(target, value))
    }

    fn variable_name(&mut self) -> Result<Arc<str>, DbError> {
        if let Some(Token::Placeholder(name)) = self.tokens.peek() {
            self.tokens.advance();
            return Ok(name.as_str().into());
        }
        Ok(self.tokens.name()?.into())
    }

    fn target(&mut self) -> Result<Target, DbError> {
        let first = self.variable_name()?;
        if !self.tokens.eat(&Token::Period) {
            return Ok(Target::Variable(first));
        }
        let second = self.tokens.name()?;
        if self.tokens.peek() == Some(&Token::Period) {
            return self.unsupported("a three-part assignment target");
        }
        Ok(Target::Field(first, second.into()))
    }

    fn targets(&mut self) -> Result<Vec<Target>, DbError> {
        let mut targets = vec![self.target()?];
        while self.tokens.eat(&Token::Comma) {
            targets.push(self.target()?);
        }
        Ok(targets)
    }

    fn loop_statement(&mut self, label: Option<Arc<str>>, word: &str) -> Result<Stmt, DbError> {
        self.tokens.advance();
        let until_loop = Terminators {
            words: &["LOOP"],
            tokens: &[],
        };
        match word {
            "LOOP" => Ok(Stmt::Loop {
                condition: None,
                body: self.loop_body(label.as_deref())?,
                label,
            }),
            "WHILE" => {
                let condition = self.expression(&until_loop)?;
                self.tokens.expect_word("LOOP")?;
                Ok(Stmt::Loop {
                    condition: Some(condition),
                    body: self.loop_body(label.as_deref())?,
                    label,
                })
            }
            "FOREACH" => {
                let target = self.target()?;
                if self.tokens.peek() == Some(&Token::Comma) {
                    return self.unsupported("FOREACH with several targets");
                }
                if self.tokens.peek_word().as_deref() == Some("SLICE") {
                    return self.unsupported("SLICE");
                }
                self.tokens.expect_word("IN")?;
                self.tokens.expect_word("ARRAY")?;
                let array = self.expression(&until_loop)?;
                self.tokens.expect_word("LOOP")?;
                Ok(Stmt::ForEach {
                    target,
                    array,
                    body: self.loop_body(label.as_deref())?,
                    label,
                })
            }
            _ => self.for_loop(label),
        }
    }

    fn loop_body(&mut self, label: Option<&str>) -> Result<Vec<Stmt>, DbError> {
        let body = self.statements(&["END"])?;
        self.tokens.expect_word("END")?;
        self.tokens.expect_word("LOOP")?;
        if self.tokens.peek() != Some(&Token::SemiColon) {
            self.end_label(label)?;
        }
        self.tokens.expect(&Token::SemiColon)?;
        Ok(body)
    }

    /// Parses a loop over a cursor, which declares its own record variable.
    fn cursor_loop(
        &mut self,
        targets: Vec<Target>,
        query: Fragment,
        label: Option<Arc<str>>,
    ) -> Result<Stmt, DbError> {
        let [Target::Variable(name)] = &targets[..] else {
            return Err(self.tokens.syntax_error());
        };
        let declaration = Declaration {
            name: Arc::clone(name),
            constant: false,
            not_null: false,
            ty: DeclaredAs::Record,
            default: None,
        };
        let each = Stmt::ForRows {
            targets,
            rows: RowSource::Query(query),
            body: self.loop_body(label.as_deref())?,
            label,
        };
        Ok(Stmt::Block(Box::new(Block {
            label: None,
            declarations: vec![declaration],
            body: vec![each],
            handlers: Vec::new(),
        })))
    }

    fn for_loop(&mut self, label: Option<Arc<str>>) -> Result<Stmt, DbError> {
        let targets = self.targets()?;
        self.tokens.expect_word("IN")?;
        if self.tokens.peek_word().as_deref() == Some("EXECUTE") {
            self.tokens.advance();
            let Stmt::Execute {
                command,
                into: None,
                using,
            } = self.execute()?
            else {
                return Err(self.tokens.syntax_error());
            };
            self.tokens.expect_word("LOOP")?;
            return Ok(Stmt::ForRows {
                targets,
                rows: RowSource::Execute(command, using),
                body: self.loop_body(label.as_deref())?,
                label,
            });
        }
        let reverse = self.tokens.eat_word("REVERSE");
        let text = self.text_until(&Terminators {
            words: &["LOOP"],
            tokens: &[],
        })?;
        self.tokens.expect_word("LOOP")?;
        let cursors = self.cursors.iter().rev();
        let mut cursors = cursors.filter(|(name, _)| name.eq_ignore_ascii_case(text.trim()));
        if let Some((_, query)) = cursors.next().cloned() {
            let query = self.fragment(&query);
            return self.cursor_loop(targets, query, label);
        }
        let Some((from, rest)) = split_range(&text) else {
            if reverse {
                return Err(self.tokens.syntax_error());
            }
            return Ok(Stmt::ForRows {
                targets,
                rows: RowSource::Query(self.fragment(&text)),
                body: self.loop_body(label.as_deref())?,
                label,
            });
        };
        let [Target::Variable(variable)] = &targets[..] else {
            return Err(DbError::postgres(
                "42601",
                "integer FOR loop must have only one target variable",
            ));
        };
        let (to, by) = match split_word(rest, "BY") {
            Some((to, by)) => (to, Some(by)),
            None => (rest, None),
        };
        let select = |text: &str| self.fragment(&format!("SELECT {}", text.trim()));
        Ok(Stmt::ForRange {
            variable: Arc::clone(variable),
            reverse,
            from: select(from),
            to: select(to),
            by: by.map(select),
            body: self.loop_body(label.as_deref())?,
            label,
        })
    }

    fn if_statement(&mut self) -> Result<Stmt, DbError> {
        let mut branches = Vec::new();
        let mut otherwise = None;
        self.tokens.advance();
        loop {
            let condition = self.expression(&Terminators {
                words: &["THEN"],
                tokens: &[Token::SemiColon],
            })?;
            self.tokens.expect_word("THEN")?;
            branches.push((
                condition,
                self.statements(&["ELSIF", "ELSEIF", "ELSE", "END"])?,
            ));
            if self.tokens.eat_word("ELSIF") || self.tokens.eat_word("ELSEIF") {
                continue;
            }
            if self.tokens.eat_word("ELSE") {
                otherwise = Some(self.statements(&["END"])?);
            }
            break;
        }
        self.tokens.expect_word("END")?;
        self.tokens.expect_word("IF")?;
        self.tokens.expect(&Token::SemiColon)?;
        Ok(Stmt::If {
            branches,
            otherwise,
            case: false,
        })
    }

    fn case(&mut self) -> Result<Stmt, DbError> {
        self.tokens.advance();
        let operand = if self.tokens.peek_word().as_deref() == Some("WHEN") {
            None
        } else {
            Some(self.text_until(&Terminators {
                words: &["WHEN"],
                tokens: &[Token::SemiColon],
            })?)
        };
        let operand_start = self.last_span.start;
        let mut branches = Vec::new();
        let mut otherwise = None;
        while self.tokens.eat_word("WHEN") {
            let text = self.text_until(&Terminators {
                words: &["THEN"],
                tokens: &[Token::SemiColon],
            })?;
            self.tokens.expect_word("THEN")?;
            let condition = match &operand {
                Some(operand) => {
                    interrupt::reserve(operand.len())?;
                    self.last_span.start = operand_start;
                    self.fragment(&format!("SELECT ({operand}) IN ({text})"))
                }
                None => self.fragment(&format!("SELECT {text}")),
            };
            branches.push((condition, self.statements(&["WHEN", "ELSE", "END"])?));
        }
        if self.tokens.eat_word("ELSE") {
            otherwise = Some(self.statements(&["END"])?);
        }
        self.tokens.expect_word("END")?;
        self.tokens.expect_word("CASE")?;
        self.tokens.expect(&Token::SemiColon)?;
        Ok(Stmt::If {
            branches,
            otherwise,
            case: true,
        })
    }

    fn exit_statement(&mut self, word: &str) -> Result<Stmt, DbError> {
        self.tokens.advance();
        let label = match self.tokens.peek() {
            Some(Token::Word(_)) if self.tokens.peek_word().as_deref() != Some("WHEN") => {
                Some(self.tokens.name()?.into())
            }
            _ => None,
        };
        let when = if self.tokens.eat_word("WHEN") {
            Some(self.expression(&STATEMENT_END)?)
        } else {
            None
        };
        self.tokens.expect(&Token::SemiColon)?;
        Ok(Stmt::Exit {
            is_continue: word == "CONTINUE",
            label,
            when,
        })
    }

    fn return_statement(&mut self) -> Result<Stmt, DbError> {
        self.tokens.advance();
        if self.tokens.eat_word("NEXT") {
            let value = self.optional_expression()?;
            return Ok(Stmt::ReturnNext(value));
        }
        if self.tokens.eat_word("QUERY") {
            let rows = if self.tokens.eat_word("EXECUTE") {
                match self.execute()? {
                    Stmt::Execute {
                        command,
                        into: None,
                        using,
                    } => RowSource::Execute(command, using),
                    _ => return Err(self.tokens.syntax_error()),
                }
            } else {
                let query = self.text_until(&STATEMENT_END)?;
                RowSource::Query(self.fragment(&query))
            };
            self.tokens.expect(&Token::SemiColon)?;
            return Ok(Stmt::ReturnQuery(rows));
        }
        let value = self.optional_expression()?;
        Ok(Stmt::Return(value))
    }

    fn optional_expression(&mut self) -> Result<Option<Fragment>, DbError> {
        let value = if self.tokens.peek() == Some(&Token::SemiColon) {
            None
        } else {
            Some(self.expression(&STATEMENT_END)?)
        };
        self.tokens.expect(&Token::SemiColon)?;
        Ok(value)
    }

    /// Parses the rest of `EXECUTE`: the command, then `INTO` and `USING` in either order.
    fn execute(&mut self) -> Result<Stmt, DbError> {
        let until = Terminators {
            words: &["INTO", "USING", "LOOP"],
            tokens: &[Token::SemiColon],
        };
        let command = self.expression(&until)?;
        let mut into = None;
        let mut using = Vec::new();
        loop {
            if into.is_none() && self.tokens.eat_word("INTO") {
                let strict = self.tokens.eat_word("STRICT");
                into = Some(Into {
                    strict,
                    targets: self.targets()?,
                });
            } else if using.is_empty() && self.tokens.eat_word("USING") {
                using = self.expressions(&["INTO", "LOOP"])?;
            } else {
                return Ok(Stmt::Execute {
                    command,
                    into,
                    using,
                });
            }
        }
    }

    /// Parses a comma-separated list of expressions.
    fn expressions(&mut self, words: &[&str]) -> Result<Vec<Fragment>, DbError> {
        let mut list = Vec::new();
        loop {
            list.push(self.expression(&Terminators {
                words,
                tokens: &[Token::SemiColon, Token::Comma],
            })?);
            if !self.tokens.eat(&Token::Comma) {
                return Ok(list);
            }
        }
    }

    fn raise(&mut self) -> Result<Stmt, DbError> {
        self.tokens.advance();
        let level = match self.tokens.peek_word().as_deref() {
            Some("DEBUG") => "DEBUG",
            Some("LOG") => "LOG",
            Some("INFO") => "INFO",
            Some("NOTICE") => "NOTICE",
            Some("WARNING") => "WARNING",
            Some("EXCEPTION") => "EXCEPTION",
            _ => "",
        };
        if !level.is_empty() {
            self.tokens.advance();
        }
        let mut raise = Raise {
            level: if level.is_empty() { "EXCEPTION" } else { level },
            kind: RaiseKind::Options,
            values: Vec::new(),
            options: Vec::new(),
        };
        let at = self.tokens.position();
        match self.tokens.peek() {
            Some(Token::SemiColon) if level.is_empty() => raise.kind = RaiseKind::Reraise,
            Some(
                Token::SingleQuotedString(_)
                | Token::EscapedStringLiteral(_)
                | Token::DollarQuotedString(_),
            ) => {
                let format = self.tokens.string()?;
                while self.tokens.eat(&Token::Comma) {
                    raise.values.push(self.expression(&Terminators {
                        words: &["USING"],
                        tokens: &[Token::SemiColon, Token::Comma],
                    })?);
                }
                check_format(&format, raise.values.len(), at)?;
                raise.kind = RaiseKind::Message(format.into());
            }
            Some(Token::Word(_)) if self.tokens.peek_word().as_deref() != Some("USING") => {
                let name = self.tokens.name()?;
                raise.kind = if name == "sqlstate" {
                    let state: Arc<str> = self.tokens.string()?.into();
                    RaiseKind::Condition(Arc::clone(&state), state)
                } else {
                    RaiseKind::Condition(condition(&name, at)?, name.into())
                };
            }
            _ => {}
        }
        if self.tokens.eat_word("USING") {
            loop {
                raise.options.push(self.raise_option()?);
                if !self.tokens.eat(&Token::Comma) {
                    break;
                }
            }
        }
        self.tokens.expect(&Token::SemiColon)?;
        Ok(Stmt::Raise(Box::new(raise)))
    }

    fn raise_option(&mut self) -> Result<(RaiseOption, Fragment), DbError> {
        let option = match self.tokens.peek_word().as_deref() {
            Some("MESSAGE") => RaiseOption::Message,
            Some("DETAIL") => RaiseOption::Detail,
            Some("HINT") => RaiseOption::Hint,
            Some("ERRCODE") => RaiseOption::Code,
            Some("CONSTRAINT") => RaiseOption::Constraint,
            Some("COLUMN" | "TABLE" | "DATATYPE" | "SCHEMA") => RaiseOption::Object,
            _ => return Err(self.tokens.syntax_error()),
        };
        self.tokens.advance();
        if !self.tokens.eat(&Token::Eq) {
            self.tokens.expect(&Token::Assignment)?;
        }
        let value = self.expression(&Terminators {
            words: &[],
            tokens: &[Token::SemiColon, Token::Comma],
        })?;
        Ok((option, value))
    }

    fn diagnostics(&mut self) -> Result<Stmt, DbError> {
        self.tokens.advance();
        let _ = self.tokens.eat_word("STACKED") || self.tokens.eat_word("CURRENT");
        self.tokens.expect_word("DIAGNOSTICS")?;
        let mut items = Vec::new();
        loop {
            let target = self.target()?;
            if !self.tokens.eat(&Token::Eq) {
                self.tokens.expect(&Token::Assignment)?;
            }
            let item = match self.tokens.peek_word().as_deref() {
                Some("ROW_COUNT") => Diagnostic::RowCount,
                Some("RETURNED_SQLSTATE") => Diagnostic::State,
                Some("MESSAGE_TEXT") => Diagnostic::Message,
                Some("PG_EXCEPTION_DETAIL") => Diagnostic::Detail,
                Some("CONSTRAINT_NAME") => Diagnostic::Constraint,
                Some(other) => {
                    let other = format!("the diagnostics item {other}");
                    return self.unsupported(&other);
                }
                None => return Err(self.tokens.syntax_error()),
            };
            self.tokens.advance();
            items.push((target, item));
            if !self.tokens.eat(&Token::Comma) {
                break;
            }
        }
        self.tokens.expect(&Token::SemiColon)?;
        Ok(Stmt::GetDiagnostics(items))
    }

    /// Parses an embedded SQL statement and extracts its `INTO` clause.
    fn sql(&mut self) -> Result<Stmt, DbError> {
        let start = self.tokens.position();
        let mut depth = 0usize;
        let mut cut: Option<(usize, usize)> = None;
        let mut into = None;
        let mut before = String::new();
        loop {
            let Some(token) = self.tokens.peek() else {
                return Err(self.tokens.syntax_error());
            };
            match token {
                Token::SemiColon if depth == 0 => break,
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
                _ => {}
            }
            let is_into = depth == 0
                && into.is_none()
                && is_keyword(token, "INTO")
                && !matches!(before.as_str(), "INSERT" | "MERGE");
            if is_into {
                let from = self.tokens.position();
                self.tokens.advance();
                let strict = self.tokens.eat_word("STRICT");
                into = Some(Into {
                    strict,
                    targets: self.targets()?,
                });
                cut = Some((from, self.tokens.last_end()));
                continue;
            }
            before = self.tokens.peek_word().unwrap_or_default();
            self.tokens.advance();
        }
        let end = self.tokens.last_end();
        self.last_span = start..end;
        self.tokens.expect(&Token::SemiColon)?;
        let text: Arc<str> = match cut {
            None => self.tokens.slice(start, end).into(),
            Some((from, to)) => format!(
                "{}{}",
                self.tokens.slice(start, from),
                self.tokens.slice(to, end)
            )
            .into(),
        };
        for target in into.iter().flat_map(|into| &into.targets) {
            if let Target::Variable(name) = target {
                self.define(name);
            }
        }
        Ok(Stmt::Sql(self.fragment(&text), into))
    }

    fn expression(&mut self, until: &Terminators<'_>) -> Result<Fragment, DbError> {
        let text = self.text_until(until)?;
        Ok(self.fragment(&format!("SELECT {text}")))
    }

    /// Returns the text up to a terminator outside parentheses, which is not consumed. Fails with
    /// 42601 if there is none.
    fn text_until(&mut self, until: &Terminators<'_>) -> Result<Arc<str>, DbError> {
        let start = self.tokens.position();
        let mut depth = 0usize;
        let mut any = false;
        loop {
            let Some(token) = self.tokens.peek() else {
                return Err(self.tokens.syntax_error());
            };
            if depth == 0 {
                let word = self.tokens.peek_word();
                let ends = until.tokens.contains(token)
                    || word.as_deref().is_some_and(|w| until.words.contains(&w));
                if ends || *token == Token::SemiColon {
                    break;
                }
            }
            match token {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
                _ => {}
            }
            any = true;
            self.tokens.advance();
        }
        if !any {
            return Err(self.tokens.syntax_error());
        }
        self.last_span = start..self.tokens.last_end();
        Ok(self.tokens.slice(start, self.last_span.end).into())
    }
}

/// Case-folds an identifier as the server does.
fn fold_case(name: &str) -> Arc<str> {
    match name.strip_prefix('"').and_then(|n| n.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\"").into(),
        None => name.to_ascii_lowercase().into(),
    }
}

fn condition(name: &str, at: usize) -> Result<Arc<str>, DbError> {
    match condition_sqlstate(name) {
        Some(state) => Ok(state.into()),
        // The server supports more condition names than the simulator lists.
        None => Err(DbError::unsupported(
            format!("the exception condition {name}"),
            Some(at),
        )),
    }
}

/// Fails with 42601 unless the format has one `%` placeholder per value.
fn check_format(format: &str, values: usize, at: usize) -> Result<(), DbError> {
    let placeholders = format.replace("%%", "").matches('%').count();
    let message = match placeholders.cmp(&values) {
        std::cmp::Ordering::Equal => return Ok(()),
        std::cmp::Ordering::Less => "too many parameters specified for RAISE",
        std::cmp::Ordering::Greater => "too few parameters specified for RAISE",
    };
    Err(DbError::postgres("42601", message).at(at))
}

/// Splits at the first `..` outside parentheses and quotes.
fn split_range(text: &str) -> Option<(&str, &str)> {
    let at = find_outside(text, |rest| rest.starts_with(".."))?;
    Some((&text[..at], &text[at + 2..]))
}

/// Splits at the first occurrence of a keyword outside parentheses and quotes.
fn split_word<'t>(text: &'t str, word: &str) -> Option<(&'t str, &'t str)> {
    let at = find_outside(text, |rest| {
        let head = rest.get(..word.len() + 2).unwrap_or_default();
        head.starts_with(char::is_whitespace)
            && head.ends_with(char::is_whitespace)
            && head.trim().eq_ignore_ascii_case(word)
    })?;
    Some((&text[..at], &text[at + word.len() + 2..]))
}

/// Returns the first offset outside parentheses and quotes at which `found` returns `true`.
fn find_outside(text: &str, found: impl Fn(&str) -> bool) -> Option<usize> {
    let mut depth = 0i32;
    let mut quoted = false;
    for (i, c) in text.char_indices() {
        if c == '\'' {
            quoted = !quoted;
        }
        if quoted {
            continue;
        }
        match c {
            '(' | '[' => depth += 1,
            ')' | ']' => depth -= 1,
            _ => {}
        }
        if depth == 0 && found(&text[i..]) {
            return Some(i);
        }
    }
    None
}
