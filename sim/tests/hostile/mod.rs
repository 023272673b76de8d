//! Statements that are built to overflow the stack, to exhaust memory, or never to end.

mod mysql;
mod postgres;
mod runner;
mod sqlite;
