CREATE TABLE job (
    id int PRIMARY KEY,
    state text NOT NULL DEFAULT 'ready',
    token int NOT NULL DEFAULT 0,
    lease_until timestamptz
);
INSERT INTO job (id) VALUES (0);
