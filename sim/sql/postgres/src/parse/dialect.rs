//! Runs `sqlparser` within limits on time, nesting and stack space.

use std::any::TypeId;
use std::cell::Cell;

use rowlock_engine::{interrupt, stack};
use rowlock_model::DbError;
use sqlparser::ast::Expr;
use sqlparser::dialect::{BindPlaceholderStyle, Dialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError, ParserOptions};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{is_keyword, is_string, start_of};
use crate::nesting::{MAX_BRACKETS, MAX_DEPTH, MAX_SUBSCRIPTS, too_deep};

/// The recursion limit of `sqlparser`. It takes some of its own recursion errors for syntax errors,
/// so this is high enough for the other limits to apply first.
const RECURSION_LIMIT: usize = MAX_DEPTH as usize + 100;

/// The stack space for one level of recursion in an unoptimized `sqlparser`, in bytes.
const STACK_PER_LEVEL: usize = 128 << 10;

/// The stack space for dropping a left-deep tree, in bytes for each of its [`chained_tokens`].
const STACK_PER_TOKEN: usize = 512;

/// The size of the syntax tree per token, in bytes.
const TREE_PER_TOKEN: usize = 256;

/// The number of operands per token that may be parsed. Some nested constructs make `sqlparser`
/// backtrack exponentially.
const OPERANDS_PER_TOKEN: usize = 32;

/// Returns the deepest nesting of parentheses and brackets.
///
/// # Errors
/// Returns `unsupported` for nesting that `sqlparser` must not see: it has no limit for joins without
/// parentheses or for array types.
pub(super) fn bracket_depth(tokens: &[TokenWithSpan]) -> Result<u32, DbError> {
    let mut depth = 0_u32;
    let mut deepest = 0;
    let mut joins = 0;
    let mut subscripts = 0;
    let mut previous = &Token::EOF;
    for each in tokens {
        match &each.token {
            Token::Whitespace(_) => continue,
            Token::LParen => depth += 1,
            Token::LBracket => {
                depth += 1;
                subscripts += 1;
            }
            Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
            Token::Number(..) => {}
            // The type syntax of other dialects.
            Token::Lt if is_keyword(previous, "ARRAY") => depth += 1,
            other => {
                joins += u32::from(is_keyword(other, "JOIN"));
                subscripts = 0;
            }
        }
        if depth > MAX_BRACKETS || joins > MAX_DEPTH || subscripts > MAX_SUBSCRIPTS {
            return Err(too_deep(start_of(each.span)));
        }
        deepest = deepest.max(depth);
        previous = &each.token;
    }
    Ok(deepest)
}

/// Counts the tokens that can make a tree deeper on its left side. The punctuation of a list and the
/// first token of each item cannot, so the rows of a long `INSERT` need no stack.
fn chained_tokens(tokens: &[TokenWithSpan]) -> usize {
    let mut count = 0;
    let mut starts_item = false;
    for each in tokens {
        match each.token {
            Token::Whitespace(_) => {}
            Token::Comma | Token::LParen => starts_item = true,
            Token::RParen => starts_item = false,
            _ if starts_item => starts_item = false,
            _ => count += 1,
        }
    }
    count
}

/// Runs `body` with a parser for `tokens`. The tree that it builds can be arbitrarily deep on its
/// left side, so `body` must drop it unless it has checked the depth.
///
/// # Errors
/// Returns the error of `body`, `unsupported` for input that is nested too deeply, or an interrupt.
pub(super) fn with_parser<T>(
    tokens: Vec<TokenWithSpan>,
    body: impl FnOnce(&mut Parser<'_>) -> Result<T, DbError>,
) -> Result<T, DbError> {
    bracket_depth(&tokens)?;
    let count = tokens.len();
    interrupt::reserve(count * TREE_PER_TOKEN)?;
    let dialect = Guarded::default();
    dialect.operands_left.set(count * OPERANDS_PER_TOKEN);
    let levels = count.min(RECURSION_LIMIT + MAX_DEPTH as usize);
    let chained = chained_tokens(&tokens);
    stack::with_headroom(levels * STACK_PER_LEVEL + chained * STACK_PER_TOKEN, || {
        let mut parser = Parser::new(&dialect)
            .with_options(ParserOptions::new().with_trailing_commas(false))
            .with_recursion_limit(RECURSION_LIMIT)
            .with_tokens_with_locations(tokens);
        let result = body(&mut parser);
        interrupt::pending()?;
        dialect
            .stopped_at
            .get()
            .map_or(result, |at| Err(too_deep(at)))
    })
}

/// [`PostgreSqlDialect`] with a check before each operand.
#[derive(Debug, Default)]
struct Guarded {
    depth: Cell<u32>,
    operands_left: Cell<usize>,
    /// Whether the next operand has been checked, and is left to the parser.
    is_checked: Cell<bool>,
    /// The byte offset at which a limit was reached.
    stopped_at: Cell<Option<usize>>,
}

macro_rules! delegate {
    ($($flag:ident)*) => {
        delegate! { $(fn $flag() -> bool;)* }
    };
    ($(fn $name:ident($($argument:ident: $ty:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $ty),*) -> $result {
            PostgreSqlDialect {}.$name($($argument),*)
        })*
    };
}

/// Returns whether the next token is the word `interval` as a name, as in `SELECT interval FROM job`.
/// The word begins a constant only before a string or a precision (PostgreSQL manual, section 4.1.2.7),
/// whereas `sqlparser` accepts any expression there, and takes even `FROM` for one.
fn is_name_interval(parser: &Parser<'_>) -> bool {
    let [word, next] = parser.peek_tokens_ref().map(|each| &each.token);
    is_keyword(word, "INTERVAL") && !is_string(next) && *next != Token::LParen
}

impl Dialect for Guarded {
    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        if self.is_checked.take() {
            return None;
        }
        let depth = self.depth.get();
        let left = self.operands_left.get();
        if depth > MAX_BRACKETS || left == 0 || interrupt::check().is_err() {
            let at = start_of(parser.peek_token_ref().span);
            self.stopped_at.set(self.stopped_at.get().or(Some(at)));
            self.operands_left.set(0);
            return Some(Err(ParserError::RecursionLimitExceeded));
        }
        self.operands_left.set(left - 1);
        if is_name_interval(parser) {
            return Some(parser.parse_identifier().map(Expr::Identifier));
        }
        self.depth.set(depth + 1);
        self.is_checked.set(true);
        let operand = parser.parse_prefix();
        self.depth.set(depth);
        Some(operand)
    }

    // `sqlparser` gives the pattern matching operators the precedence of `=`.
    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        let is_match = matches!(
            parser.peek_token_ref().token,
            Token::Tilde
                | Token::TildeAsterisk
                | Token::ExclamationMarkTilde
                | Token::ExclamationMarkTildeAsterisk
                | Token::DoubleTilde
                | Token::DoubleTildeAsterisk
                | Token::ExclamationMarkDoubleTilde
                | Token::ExclamationMarkDoubleTildeAsterisk
        );
        if !is_match {
            return PostgreSqlDialect {}.get_next_precedence(parser);
        }
        // A quantified operator may stand for `LIKE`.
        let next = &parser.peek_nth_token_ref(1).token;
        let is_quantified = ["ANY", "SOME", "ALL"].iter().any(|w| is_keyword(next, w));
        Some(Ok(self.prec_value(if is_quantified {
            Precedence::Like
        } else {
            Precedence::PgOther
        })))
    }

    // Every other method that `PostgreSqlDialect` overrides. Compare them when upgrading `sqlparser`.
    delegate! {
        fn dialect() -> TypeId;
        fn identifier_quote_style(identifier: &str) -> Option<char>;
        fn is_custom_operator_part(c: char) -> bool;
        fn is_custom_type_typed_string(first: Keyword, is_qualified: bool) -> bool;
        fn is_delimited_identifier_start(c: char) -> bool;
        fn is_identifier_part(c: char) -> bool;
        fn is_identifier_start(c: char) -> bool;
        fn is_interval_qualifier(keyword: Keyword) -> bool;
        fn is_reserved_for_identifier(keyword: Keyword) -> bool;
        fn is_table_alias(keyword: &Keyword, parser: &mut Parser<'_>) -> bool;
        fn ordered_bind_placeholder_style() -> Option<BindPlaceholderStyle>;
        fn prec_value(precedence: Precedence) -> u8;
        fn supports_string_literal_column_alias(is_explicit: bool) -> bool;
        fn supports_string_literal_table_alias(is_explicit: bool) -> bool;
    }
    delegate! {
        allow_extract_custom allow_extract_single_quotes supports_add_column_if_not_exists
        supports_aliased_function_args supports_alter_column_type_using
        supports_alter_user_as_alter_role supports_array_typedef_with_brackets
        supports_attach_partition_of supports_bitwise_shift_operators
        supports_column_generic_options supports_comma_separated_trim supports_comment_on
        supports_comment_optimizer_hint supports_comparison_in_between_low_bound
        supports_copy_from_stdin_data supports_create_group supports_create_index_with_clause
        supports_create_role_if_not_exists supports_create_table_like_parenthesized
        supports_cte_materialization supports_detach_partition_of supports_drop_group
        supports_empty_projections supports_exclude_constraint supports_explain_with_utility_options
        supports_factorial_operator supports_filter_during_aggregation supports_geometric_types
        supports_group_by_expr supports_insert_table_alias supports_interval_options
        supports_left_associative_joins_without_parens supports_listen_notify
        supports_load_extension supports_named_fn_args_with_assignment_operator
        supports_named_fn_args_with_colon_operator supports_named_fn_args_with_expr_name
        supports_nested_comments supports_non_decimal_integer_literals supports_notnull_operator
        supports_numeric_literal_underscores supports_order_by_using_operator
        supports_select_wildcard_with_alias supports_set_names supports_sql_option_without_value
        supports_string_escape_constant supports_table_inheritance_markers
        supports_tilde_like_match_operator supports_unicode_string_literal supports_xml_expressions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::tokens::tokenize;

    #[test]
    fn operators_need_stack_but_rows_do_not() {
        let count = |sql: &str| chained_tokens(&tokenize(sql).unwrap());
        assert_eq!(count("VALUES (1, 'a'), (2, NULL)"), count("VALUES (1)"));
        assert_eq!(count("(1) + f(2, 3) + (4)"), 3);
    }
}
