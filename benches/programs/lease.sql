CREATE TABLE job (
    id int PRIMARY KEY,
    attempt int NOT NULL DEFAULT 0,
    taken_at datetime(6),
    completions int NOT NULL DEFAULT 0
);
INSERT INTO job (id) VALUES (1), (2);
