CREATE TABLE account (id bigint PRIMARY KEY, balance bigint NOT NULL);

CREATE TABLE job (
    id uuid PRIMARY KEY,
    payload jsonb NOT NULL,
    attempt int NOT NULL DEFAULT 1,
    run_at timestamptz NOT NULL DEFAULT now(),
    locked_until timestamptz
);
CREATE INDEX job_order ON job (run_at, id);

CREATE TABLE dead_job (id uuid PRIMARY KEY, payload jsonb NOT NULL);
