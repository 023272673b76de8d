//! PostgreSQL's types, and the text and binary formats of their values.

pub mod decode;
pub mod encode;
pub mod types;
