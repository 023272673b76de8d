CREATE TABLE job (
    id int PRIMARY KEY,
    done boolean NOT NULL DEFAULT false,
    leased_until timestamptz,
    attempt int NOT NULL DEFAULT 0
);
CREATE TABLE delivery (job_id int NOT NULL);
