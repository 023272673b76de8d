CREATE TABLE job (id int);
INSERT INTO jobs VALUES (1);
