CREATE TABLE product (id int PRIMARY KEY, name text, api_key text, stock int);
CREATE TABLE customer (name text PRIMARY KEY);
INSERT INTO product VALUES (1, 'ticket', 'k3y-that-no-report-shows', 10);
