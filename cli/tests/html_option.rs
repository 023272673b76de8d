//! Tests which results `--html` puts into the report.
