CREATE TABLE job (id int PRIMARY KEY, leased_until timestamptz);
INSERT INTO job (id) VALUES (1);
CREATE TABLE delivery (job_id int NOT NULL);
