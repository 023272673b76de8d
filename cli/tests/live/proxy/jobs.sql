CREATE TABLE job (id serial PRIMARY KEY, runs int NOT NULL DEFAULT 0);
INSERT INTO job (runs) VALUES (0), (0);
