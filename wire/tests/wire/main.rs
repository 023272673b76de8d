//! Tests of the protocol front end, with raw messages and with tokio-postgres, and of the search of
//! programs, with scripted ones.
//!
//! The expected messages come from PostgreSQL. `wire/README.md` explains how to run their tests on it.

mod cancellation;
mod copy;
mod driver;
mod elapsed_time;
mod event_loop;
mod flow;
mod leaks;
mod leases;
mod mysql;
mod requests;
mod server;
mod support;
mod timers;
mod types;
