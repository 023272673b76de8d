CREATE TABLE config (version int NOT NULL, writers int NOT NULL);
INSERT INTO config VALUES (1, 0);
