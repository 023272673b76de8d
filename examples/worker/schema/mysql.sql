CREATE TABLE account (id bigint PRIMARY KEY, balance bigint NOT NULL);

-- Times are in UTC, which is the session time zone that sqlx sets.
CREATE TABLE job (
    id char(36) PRIMARY KEY,
    payload json NOT NULL,
    attempt int NOT NULL DEFAULT 1,
    run_at datetime(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6),
    locked_until datetime(6),
    -- Without an index in claim order, a claim locks every row that it sorts.
    INDEX job_order (run_at, id)
);

CREATE TABLE dead_job (id char(36) PRIMARY KEY, payload json NOT NULL);
