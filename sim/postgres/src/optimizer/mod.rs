//! The inputs of plan selection that live in the server: table statistics, and the alternative
//! plans that the explorer chooses among.
//!
//! The cost model is in [`rowlock_sql_postgres::plan::cost`]. The executor decides which
//! alternatives could change the outcome of a statement (`exec/alternative.rs`).

pub(crate) mod alternative;
pub(crate) mod choices;
pub(crate) mod statistics;
