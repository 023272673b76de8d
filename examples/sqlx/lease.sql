CREATE TABLE job (
    id           bigint PRIMARY KEY,
    attempt      int NOT NULL DEFAULT 0,
    leased_until timestamptz,
    done_at      timestamptz
);

CREATE TABLE delivery (
    job_id bigint NOT NULL
);
