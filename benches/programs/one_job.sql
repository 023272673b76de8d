CREATE TABLE job (id int PRIMARY KEY, taken_at timestamptz);
INSERT INTO job VALUES (0);
