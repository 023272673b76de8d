CREATE TABLE job (id int PRIMARY KEY, state text NOT NULL, runs int NOT NULL);
INSERT INTO job VALUES (1, 'ready', 0), (2, 'ready', 0);
