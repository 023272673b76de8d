# Features that only MariaDB supports.

== claims that return their rows
on mariadb mariadb_11_8
a: CREATE TABLE queue (id INT AUTO_INCREMENT PRIMARY KEY, topic VARCHAR(20) NOT NULL, body JSON NOT NULL DEFAULT '{}', seen INT NOT NULL DEFAULT 0, KEY t (topic))
a: INSERT INTO queue (topic, body) VALUES ('a', '{"n":1}'), ('a', '{"n":2}') RETURNING id, topic, JSON_EXTRACT(body, '$.n') AS n
a: SELECT id, JSON_VALUE(body, '$.n') AS n FROM queue
a: BEGIN
a: DELETE FROM queue WHERE topic = 'a' ORDER BY id LIMIT 1 RETURNING id, body
b: DELETE FROM queue WHERE topic = 'a' ORDER BY id LIMIT 1 RETURNING id, body
a: COMMIT
a: INSERT INTO queue (id, topic) VALUES (5, 'b') ON DUPLICATE KEY UPDATE seen = seen + 1 RETURNING id, seen
a: INSERT INTO queue (id, topic) VALUES (5, 'b') ON DUPLICATE KEY UPDATE seen = seen + 1 RETURNING id, seen
a: REPLACE INTO queue (id, topic) VALUES (5, 'c') RETURNING *
a: SELECT id FROM queue WHERE topic = 'c' FOR UPDATE WAIT 1
a: CREATE SEQUENCE s START WITH 10 INCREMENT BY 5
a: CREATE OR REPLACE TABLE queue2 (id UUID NOT NULL PRIMARY KEY, n INT)
a: DELETE q FROM queue q WHERE q.id = 5
