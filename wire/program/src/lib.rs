//! Runs an unmodified program against a private socket, and detects when it is waiting.
