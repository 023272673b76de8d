//! Parses primary expressions: literals, names, calls, and special forms that look like calls.

use rowlock_model::DbError;

use super::Parser;
use crate::parse::ast::{Call, Ident, Node, NodeKind, Order, Over};
use crate::parse::charset;
use crate::parse::lex::TokenKind;
use crate::plan::expr::{FrameBound, IntervalUnit, Unary, WindowFrame};

/// Keywords that start a clause even when a parenthesis follows them.
const CLAUSE_KEYWORDS: [&str; 24] = [
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP",
    "HAVING",
    "ORDER",
    "LIMIT",
    "UNION",
    "EXCEPT",
    "INTERSECT",
    "JOIN",
    "ON",
    "USING",
    "AS",
    "AND",
    "OR",
    "SET",
    "INTO",
    "WHEN",
    "THEN",
    "ELSE",
    "IN",
    "BY",
    "TABLE",
];

impl Parser<'_> {
    pub(super) fn unary(&mut self) -> Result<Node, DbError> {
        let at = self.at();
        if self.eat("-") {
            let operand = Box::new(self.nested(Self::unary)?);
            return self.node(NodeKind::Unary(Unary::Negate, operand), at);
        }
        if self.eat("+") {
            let operand = self.nested(Self::unary)?;
            return Ok(if self.is_sqlite() {
                self.node(NodeKind::Unary(Unary::Plus, Box::new(operand)), at)?
            } else {
                operand
            });
        }
        if self.eat("~") {
            let operand = Box::new(self.nested(Self::unary)?);
            return self.node(NodeKind::Unary(Unary::BitNot, operand), at);
        }
        if !self.is_sqlite() {
            if self.eat("!") {
                let operand = Box::new(self.nested(Self::unary)?);
                return self.node(NodeKind::Not(operand), at);
            }
            if self.eat_word("BINARY") {
                let operand = Box::new(self.nested(Self::unary)?);
                return self.node(NodeKind::BinaryCast(operand), at);
            }
        }
        let mut node = self.primary()?;
        loop {
            if self.eat_word("COLLATE") {
                let name = self.word_or_text()?;
                node = self.node(NodeKind::Collate(Box::new(node), name), at)?;
            } else if self.dialect == rowlock_model::Dialect::MySql
                && (self.is_symbol("->") || self.is_symbol("->>"))
            {
                node = self.arrow(node)?;
            } else {
                return Ok(node);
            }
        }
    }

    /// Parses the value of a `DEFAULT` clause. Only a primary expression is read, because other
    /// column options may follow.
    pub(super) fn default_operand(&mut self) -> Result<Node, DbError> {
        self.primary()
    }

    fn primary(&mut self) -> Result<Node, DbError> {
        let at = self.at();
        let kind = match self.token().kind.clone() {
            TokenKind::Number(text) => {
                self.advance();
                if text.contains(['e', 'E']) {
                    NodeKind::Float(text)
                } else if text.contains('.') {
                    NodeKind::Decimal(text)
                } else {
                    NodeKind::Integer(text)
                }
            }
            TokenKind::Text(mut text) => {
                self.advance();
                while !self.is_sqlite()
                    && let TokenKind::Text(more) = &self.token().kind
                {
                    text.push_str(more);
                    self.advance();
                }
                NodeKind::Text(text)
            }
            TokenKind::Blob(bytes) => {
                self.advance();
                NodeKind::Blob(bytes)
            }
            TokenKind::Param => {
                self.advance();
                self.params += 1;
                NodeKind::Param(self.params - 1)
            }
            TokenKind::UserVariable(name) => {
                self.advance();
                if self.eat(":=") {
                    NodeKind::Assign(name, Box::new(self.expr()?))
                } else {
                    NodeKind::UserVariable(name)
                }
            }
            TokenKind::SystemVariable(name) => {
                self.advance();
                NodeKind::SystemVariable(name)
            }
            TokenKind::Symbol("(") => return self.in_parentheses(),
            TokenKind::Symbol("*") | TokenKind::Symbol(_) | TokenKind::End => {
                return Err(self.error());
            }
            TokenKind::Word { quote: Some(_), .. } => return self.name(),
            TokenKind::Word { text, quote: None } => {
                return self.word_primary(&text.to_ascii_uppercase());
            }
        };
        self.node(kind, at)
    }

    fn in_parentheses(&mut self) -> Result<Node, DbError> {
        let at = self.at();
        self.expect("(")?;
        if self.starts_query() {
            // `((SELECT 1) + 2)` starts like a parenthesized query but is an expression, so
            // backtrack if needed.
            let begin = self.pos;
            let params = self.params;
            let nested = self.is_symbol("(");
            match self.query() {
                Ok(query) if !nested || self.is_symbol(")") => {
                    self.expect(")")?;
                    return self.node(NodeKind::Subquery(Box::new(query)), at);
                }
                Err(error) if !nested || !error.is_parser_failure() => return Err(error),
                _ => self.backtrack(begin, params)?,
            }
        }
        let mut items = self.list(Self::expr)?;
        self.expect(")")?;
        if items.len() > 1 {
            return self.node(NodeKind::Row(items), at);
        }
        let mut only = items.remove(0);
        only.at = at;
        only.end = self.last_end();
        Ok(only)
    }

    fn name(&mut self) -> Result<Node, DbError> {
        let at = self.at();
        let mut parts = vec![self.any_word()?];
        while parts.len() < 3 && self.is_symbol(".") && !self.symbol_ahead(1, "*") {
            self.advance();
            parts.push(self.any_word()?);
        }
        if let [row, column] = &parts[..] {
            self.record_trigger_row(row, column, false)?;
        }
        self.node(NodeKind::Name(parts), at)
    }

    fn word_primary(&mut self, word: &str) -> Result<Node, DbError> {
        let at = self.at();
        let call = self.symbol_ahead(1, "(");
        let kind = match word {
            "NULL" => {
                self.advance();
                NodeKind::Null
            }
            "TRUE" | "FALSE" if !call && !self.symbol_ahead(1, ".") => {
                self.advance();
                NodeKind::Bool(word == "TRUE")
            }
            "CASE" => return self.case(),
            "CAST" if call => {
                self.advance();
                self.expect("(")?;
                let expr = Box::new(self.expr()?);
                self.expect_word("AS")?;
                let ty = self.type_name()?;
                self.expect(")")?;
                NodeKind::Cast(expr, ty)
            }
            "CONVERT" if call && !self.is_sqlite() => self.convert_call(at)?,
            "EXISTS" if call => {
                self.advance();
                self.expect("(")?;
                let query = Box::new(self.query()?);
                self.expect(")")?;
                NodeKind::Exists(query)
            }
            "DEFAULT" if !self.is_sqlite() => {
                self.advance();
                let mut column = None;
                if self.eat("(") {
                    column = Some(self.ident()?);
                    self.expect(")")?;
                }
                NodeKind::Default(column)
            }
            "VALUES" | "VALUE" if call && !self.is_sqlite() => {
                self.advance();
                self.expect("(")?;
                let column = self.ident()?;
                self.expect(")")?;
                NodeKind::ValuesOf(column)
            }
            "ROW" if call && !self.is_sqlite() => {
                self.advance();
                NodeKind::Row(self.parenthesized(Self::expr)?)
            }
            "DATE" | "TIME" | "TIMESTAMP"
                if !self.is_sqlite() && matches!(self.token_ahead(1).kind, TokenKind::Text(_)) =>
            {
                self.advance();
                let TokenKind::Text(text) = self.token().kind.clone() else {
                    return Err(self.error());
                };
                self.advance();
                let word = match word {
                    "DATE" => "DATE",
                    "TIME" => "TIME",
                    _ => "TIMESTAMP",
                };
                NodeKind::Temporal(word, text)
            }
            "CURRENT_TIMESTAMP" | "CURRENT_DATE" | "CURRENT_TIME" => return self.call(),
            "LOCALTIME" | "LOCALTIMESTAMP" | "UTC_TIMESTAMP" | "CURRENT_USER" | "UTC_DATE"
                if !self.is_sqlite() =>
            {
                return self.call();
            }
            "MATCH" if call && !self.is_sqlite() => return self.unsupported("full-text search"),
            "RAISE" if call && self.is_sqlite() => return self.raise(),
            "TIMESTAMPDIFF" | "TIMESTAMPADD" if call && !self.is_sqlite() => {
                self.timestamp_arithmetic(word)?
            }
            "DATE_ADD" | "DATE_SUB" | "ADDDATE" | "SUBDATE" if call && !self.is_sqlite() => {
                self.date_arithmetic(word)?
            }
            // Functions whose names are reserved words.
            "IF" | "LEFT" | "RIGHT" | "REPLACE" | "MOD" | "INSERT" | "REPEAT" | "DATABASE"
            | "SCHEMA" | "LIKE" | "GLOB"
                if call =>
            {
                return self.call();
            }
            "EXTRACT" | "POSITION" if call && !self.is_sqlite() => {
                return self.unsupported(&format!("the function {word}"));
            }
            _ if word.starts_with('_')
                && !self.is_sqlite()
                && matches!(
                    self.token_ahead(1).kind,
                    TokenKind::Text(_) | TokenKind::Blob(_)
                ) =>
            {
                self.introduced_literal(word)?
            }
            // Window function names are reserved words too.
            _ if call && !CLAUSE_KEYWORDS.contains(&word) => return self.call(),
            _ if self.is_reserved(word) => return Err(self.error()),
            // A stored function qualified with its database.
            _ if !self.is_sqlite() && self.symbol_ahead(1, ".") && self.symbol_ahead(3, "(") => {
                self.advance();
                self.advance();
                let mut call = self.call()?;
                call.at = at;
                return Ok(call);
            }
            _ => return self.name(),
        };
        self.node(kind, at)
    }

    /// Parses `CONVERT(expr, type)` and `CONVERT(expr USING charset)`.
    fn convert_call(&mut self, at: usize) -> Result<NodeKind, DbError> {
        self.advance();
        self.expect("(")?;
        let expr = Box::new(self.expr()?);
        if self.eat_word("USING") {
            let ty = self.charset_type(at)?;
            self.expect(")")?;
            return Ok(NodeKind::Cast(expr, ty));
        }
        self.expect(",")?;
        let ty = self.type_name()?;
        self.expect(")")?;
        Ok(NodeKind::Cast(expr, ty))
    }

    /// Parses a call to `TIMESTAMPDIFF` or `TIMESTAMPADD`.
    fn timestamp_arithmetic(&mut self, word: &str) -> Result<NodeKind, DbError> {
        self.advance();
        self.expect("(")?;
        let unit = self.interval_unit()?;
        self.expect(",")?;
        let first = Box::new(self.expr()?);
        self.expect(",")?;
        let second = Box::new(self.expr()?);
        self.expect(")")?;
        Ok(match word {
            "TIMESTAMPDIFF" => NodeKind::TimestampDiff(unit, first, second),
            _ => NodeKind::DateAdd {
                expr: second,
                amount: first,
                unit,
                subtract: false,
            },
        })
    }

    /// Parses a call to `DATE_ADD`, `DATE_SUB`, `ADDDATE` or `SUBDATE`.
    fn date_arithmetic(&mut self, word: &str) -> Result<NodeKind, DbError> {
        self.advance();
        self.expect("(")?;
        let expr = Box::new(self.expr()?);
        self.expect(",")?;
        let subtract = matches!(word, "DATE_SUB" | "SUBDATE");
        let (amount, unit) = if self.eat_word("INTERVAL") {
            (Box::new(self.expr()?), self.interval_unit()?)
        } else if matches!(word, "ADDDATE" | "SUBDATE") {
            (Box::new(self.expr()?), IntervalUnit::Day)
        } else {
            return Err(self.error());
        };
        self.expect(")")?;
        Ok(NodeKind::DateAdd {
            expr,
            amount,
            unit,
            subtract,
        })
    }

    /// `_charset 'text'`, `_charset 0x..`.
    fn introduced_literal(&mut self, introducer: &str) -> Result<NodeKind, DbError> {
        let at = self.at();
        self.advance();
        let charset = introducer[1..].to_ascii_lowercase();
        let bytes = match self.token().kind.clone() {
            TokenKind::Blob(bytes) => bytes,
            TokenKind::Text(text) => text.into_bytes(),
            _ => return Err(self.error()),
        };
        self.advance();
        if charset == "binary" {
            return Ok(NodeKind::Blob(bytes));
        }
        match charset::decode(&charset, &bytes) {
            Some(text) => Ok(NodeKind::Text(text)),
            None => crate::errors::unsupported("this string in another character set", at),
        }
    }

    fn case(&mut self) -> Result<Node, DbError> {
        let at = self.at();
        self.expect_word("CASE")?;
        let operand = if self.is_word("WHEN") {
            None
        } else {
            Some(Box::new(self.expr()?))
        };
        let mut branches = Vec::new();
        while self.eat_word("WHEN") {
            let when = self.expr()?;
            self.expect_word("THEN")?;
            branches.push((when, self.expr()?));
        }
        if branches.is_empty() {
            return Err(self.error());
        }
        let otherwise = if self.eat_word("ELSE") {
            Some(Box::new(self.expr()?))
        } else {
            None
        };
        self.expect_word("END")?;
        let kind = NodeKind::Case {
            operand,
            branches,
            otherwise,
        };
        self.node(kind, at)
    }

    fn call(&mut self) -> Result<Node, DbError> {
        let at = self.at();
        let name = self.any_word()?;
        let mut call = Call {
            name,
            args: Vec::new(),
            star: false,
            distinct: false,
            order: Vec::new(),
            separator: None,
            filter: None,
            over: None,
        };
        if self.eat("(") {
            if self.eat("*") {
                call.star = true;
            } else if !self.is_symbol(")") {
                call.distinct = self.eat_word("DISTINCT");
                call.args = if call.name.name.eq_ignore_ascii_case("TRIM") {
                    self.trim_arguments(&mut call.name)?
                } else {
                    self.list(Self::expr)?
                };
                if self.is_word("ORDER") {
                    call.order = self.order_by()?;
                }
                if !self.is_sqlite() && self.eat_word("SEPARATOR") {
                    let TokenKind::Text(text) = self.token().kind.clone() else {
                        return Err(self.error());
                    };
                    self.advance();
                    call.separator = Some(text);
                }
            }
            self.expect(")")?;
            if self.is_sqlite() && self.is_word("FILTER") && self.symbol_ahead(1, "(") {
                self.advance();
                self.expect("(")?;
                self.expect_word("WHERE")?;
                call.filter = Some(self.expr()?);
                self.expect(")")?;
            }
            if self.is_word("OVER") {
                self.advance();
                call.over = Some(self.over()?);
            }
        }
        self.node(NodeKind::Call(Box::new(call)), at)
    }

    /// `TRIM([LEADING | TRAILING | BOTH] [x FROM] y)`.
    fn trim_arguments(&mut self, name: &mut Ident) -> Result<Vec<Node>, DbError> {
        if self.is_sqlite() {
            return self.list(Self::expr);
        }
        let side = match () {
            () if self.eat_word("LEADING") => Some("LEADING TRIM"),
            () if self.eat_word("TRAILING") => Some("TRAILING TRIM"),
            () if self.eat_word("BOTH") => Some("TRIM"),
            () => None,
        };
        if let Some(side) = side {
            name.name = side.into();
        }
        let mut items = Vec::new();
        if side.is_none() || !self.is_word("FROM") {
            items.push(self.expr()?);
        }
        if self.eat_word("FROM") {
            items.insert(0, self.expr()?);
        } else if side.is_some() {
            return Err(self.error());
        }
        Ok(items)
    }

    /// Parses the window after `OVER`.
    fn over(&mut self) -> Result<Over, DbError> {
        if self.is_symbol("(") {
            return self.window();
        }
        let at = self.at();
        Ok(Over {
            base: Some(self.ident()?),
            is_named: true,
            partition: Vec::new(),
            order: Vec::new(),
            frame: None,
            at,
        })
    }

    /// `([name] [PARTITION BY ..] [ORDER BY ..] [frame])`.
    pub(super) fn window(&mut self) -> Result<Over, DbError> {
        let at = self.at();
        self.expect("(")?;
        let begins = ["PARTITION", "ORDER", "ROWS", "RANGE", "GROUPS"];
        let has_base = self.is_name() && !begins.iter().any(|word| self.is_word(word));
        let mut over = Over {
            base: if has_base { Some(self.ident()?) } else { None },
            is_named: false,
            partition: Vec::new(),
            order: Vec::new(),
            frame: None,
            at,
        };
        if self.eat_words(&["PARTITION", "BY"]) {
            over.partition = self.list(Self::expr)?;
        }
        if self.is_word("ORDER") {
            over.order = self.order_by()?;
        }
        if self.is_word("GROUPS") {
            return self.unsupported("a GROUPS window frame");
        }
        if self.is_word("ROWS") || self.is_word("RANGE") {
            over.frame = Some(self.window_frame()?);
        }
        self.expect(")")?;
        Ok(over)
    }

    fn window_frame(&mut self) -> Result<WindowFrame, DbError> {
        let by_rows = self.is_word("ROWS");
        self.advance();
        let (start, end) = if self.eat_word("BETWEEN") {
            let start = self.frame_bound()?;
            self.expect_word("AND")?;
            (start, self.frame_bound()?)
        } else {
            (self.frame_bound()?, FrameBound::CurrentRow)
        };
        if self.is_word("EXCLUDE") {
            return self.unsupported("EXCLUDE in a window frame");
        }
        Ok(WindowFrame {
            by_rows,
            start,
            end,
        })
    }

    fn frame_bound(&mut self) -> Result<FrameBound, DbError> {
        if self.eat_words(&["CURRENT", "ROW"]) {
            return Ok(FrameBound::CurrentRow);
        }
        let distance = if self.eat_word("UNBOUNDED") {
            None
        } else if matches!(self.token().kind, TokenKind::Number(_)) {
            let distance = u32::try_from(self.number()?);
            Some(distance.or_else(|_| self.unsupported("a window frame offset of this size"))?)
        } else {
            return self.unsupported("this window frame offset");
        };
        let preceding = self.eat_word("PRECEDING");
        if !preceding {
            self.expect_word("FOLLOWING")?;
        }
        Ok(match (distance, preceding) {
            (None, true) => FrameBound::UnboundedPreceding,
            (Some(distance), true) => FrameBound::Preceding(distance),
            (Some(distance), false) => FrameBound::Following(distance),
            (None, false) => FrameBound::UnboundedFollowing,
        })
    }

    /// `ORDER BY ..`.
    pub(super) fn order_by(&mut self) -> Result<Vec<Order>, DbError> {
        self.expect_word("ORDER")?;
        self.expect_word("BY")?;
        self.list(|parser| {
            let expr = parser.expr()?;
            let descending = parser.eat_word("DESC");
            if !descending {
                parser.eat_word("ASC");
            }
            let mut nulls_first = None;
            if parser.is_sqlite() && parser.eat_word("NULLS") {
                nulls_first = Some(parser.eat_word("FIRST"));
                if nulls_first == Some(false) {
                    parser.expect_word("LAST")?;
                }
            }
            Ok(Order {
                expr,
                descending,
                nulls_first,
            })
        })
    }
}
