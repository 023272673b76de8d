# Reported race conditions: which session waits for which, and which one fails.

== kestra: running jobs of a dead worker are resubmitted while it finishes one
on mysql mariadb mariadb_11_8
a: CREATE TABLE worker_job_running (`key` VARCHAR(250) NOT NULL PRIMARY KEY, `value` JSON NOT NULL, worker_uuid VARCHAR(36) GENERATED ALWAYS AS (JSON_UNQUOTE(JSON_EXTRACT(`value`, '$.worker'))) STORED NOT NULL, INDEX ix_worker (worker_uuid))
a: INSERT INTO worker_job_running (`key`, `value`) VALUES ('j1', '{"worker":"w1"}'), ('j2', '{"worker":"w1"}'), ('j3', '{"worker":"w2"}')
a: BEGIN
b: BEGIN
b: DELETE FROM worker_job_running WHERE `key` = 'j2'
a: SELECT `key` FROM worker_job_running WHERE worker_uuid = 'w1' FOR UPDATE
b: DELETE FROM worker_job_running WHERE `key` = 'j1'
b: COMMIT
a: COMMIT

== dtle: two writers replace a row whose unique key has a NULL
on mysql mariadb mariadb_11_8
a: create table t (id int primary key auto_increment, val1 int, val2 int, unique key uk_val (val1, val2))
a: begin
a: replace into t values (0, null, 1)
b: begin
b: replace into t values (0, null, 1)
a: replace into t values (0, null, 1)
a: commit
b: commit
a: select * from t

== tiflow: replace with an own key and a unique one
on mysql mariadb
a: create table t (id int primary key auto_increment, k int not null, v int, unique key k (k))
a: insert into t (k, v) values (10, 1), (20, 1), (30, 1)
a: begin
a: replace into t (k, v) values (20, 2)
b: begin
b: replace into t (k, v) values (20, 3)
a: replace into t (k, v) values (15, 2)
a: commit
b: commit
a: select k, v from t order by k

# The simulator may choose either transaction as the victim.
== tiflow: replace with an own key and a unique one, on MariaDB 11.8
on mariadb_11_8
a: create table t (id int primary key auto_increment, k int not null, v int, unique key k (k))
a: insert into t (k, v) values (10, 1), (20, 1), (30, 1)
a: begin
a: replace into t (k, v) values (20, 2)
b: begin
b: replace into t (k, v) values (20, 3)
a: replace into t (k, v) values (15, 2)
a: commit
b: commit
a: select k, v from t order by k

== concretecms, smf: update, and insert if nothing was changed
on mysql mariadb mariadb_11_8
a: CREATE TABLE smf_sessions (session_id VARCHAR(128) DEFAULT '', last_update INT UNSIGNED NOT NULL, data TEXT NOT NULL, PRIMARY KEY (session_id))
a: UPDATE smf_sessions SET data = 'd', last_update = 1700000000 WHERE session_id = 's'
b: UPDATE smf_sessions SET data = 'd', last_update = 1700000000 WHERE session_id = 's'
a: INSERT INTO smf_sessions (session_id, data, last_update) VALUES ('s', 'd', 1700000000)
b: INSERT INTO smf_sessions (session_id, data, last_update) VALUES ('s', 'd', 1700000000)
b: UPDATE smf_sessions SET data = 'd', last_update = 1700000000 WHERE session_id = 's'
b: INSERT IGNORE INTO smf_sessions (session_id, data, last_update) VALUES ('s', 'd', 1700000000)

== frappe: naming series
on mysql mariadb mariadb_11_8
a: CREATE TABLE `tabSeries` (`name` varchar(100), `current` int(10) NOT NULL DEFAULT 0, PRIMARY KEY(`name`)) ENGINE=InnoDB ROW_FORMAT=DYNAMIC CHARACTER SET=utf8mb4 COLLATE=utf8mb4_unicode_ci
a: BEGIN
b: BEGIN
a: SELECT `current` FROM `tabSeries` WHERE `name`='INV-' FOR UPDATE
b: SELECT `current` FROM `tabSeries` WHERE `name`='INV-' FOR UPDATE
a: INSERT INTO `tabSeries` (`name`, `current`) VALUES ('INV-', 1)
b: INSERT INTO `tabSeries` (`name`, `current`) VALUES ('INV-', 1)
a: COMMIT
a: UPDATE `tabSeries` SET `current` = `current` + 1 WHERE `name`='INV-'
a: SELECT `current` FROM `tabSeries` WHERE `name`='INV-'

== civicrm: the queue under a table lock
on mysql mariadb mariadb_11_8
a: CREATE TABLE civicrm_queue_item (id int unsigned NOT NULL AUTO_INCREMENT, queue_name varchar(64) NOT NULL, weight int NOT NULL, submit_time datetime NOT NULL, release_time datetime, run_count int NOT NULL DEFAULT 0, data longtext, PRIMARY KEY (id), INDEX index_queueids(queue_name, weight, id))
a: INSERT INTO civicrm_queue_item (queue_name, weight, submit_time, data) VALUES ('q', 0, '2024-01-01', 'x'), ('q', 0, '2024-01-01', 'y')
a: LOCK TABLES civicrm_queue_item WRITE
b: INSERT INTO civicrm_queue_item (queue_name, weight, submit_time, data) VALUES ('q', 0, '2024-01-01', 'z')
a: SELECT first_in_queue.* FROM (SELECT id, queue_name, submit_time, release_time, run_count, data FROM civicrm_queue_item WHERE queue_name = 'q' ORDER BY weight, id LIMIT 1) first_in_queue WHERE first_in_queue.release_time IS NULL OR first_in_queue.release_time < NOW()
a: UPDATE civicrm_queue_item SET release_time = '2040-01-01', run_count = run_count + 1 WHERE id = 1
a: UNLOCK TABLES
a: SELECT COUNT(*) FROM civicrm_queue_item

== packetfence: two reloads delete each other's rows
on mysql mariadb mariadb_11_8
a: CREATE TABLE radius_nas (id int(10) NOT NULL AUTO_INCREMENT, nasname varchar(128) NOT NULL, config_timestamp BIGINT, PRIMARY KEY (id), UNIQUE KEY nasname (nasname))
a: BEGIN
b: BEGIN
a: REPLACE INTO radius_nas (nasname, config_timestamp) VALUES ('10.0.0.1', 100), ('10.0.0.2', 100)
b: REPLACE INTO radius_nas (nasname, config_timestamp) VALUES ('10.0.0.3', 102)
a: DELETE FROM radius_nas WHERE config_timestamp != 100 OR config_timestamp IS NULL
b: COMMIT
a: COMMIT
a: SELECT nasname FROM radius_nas ORDER BY nasname

== django: update_or_create loses an update
on mysql mariadb mariadb_11_8
a: CREATE TABLE person (id INT AUTO_INCREMENT PRIMARY KEY, first_name VARCHAR(100) NOT NULL UNIQUE, last_name VARCHAR(100) NOT NULL, birthday DATE NOT NULL)
a: BEGIN
a: SELECT * FROM person WHERE first_name = 'J' LIMIT 21 FOR UPDATE
b: INSERT INTO person (first_name, last_name, birthday) VALUES ('J', 'L', '1940-10-10')
a: INSERT INTO person (first_name, last_name, birthday) VALUES ('J', 'M', '1940-10-10')
a: COMMIT
b: SELECT last_name FROM person

== magento: reservations of stock
on mysql mariadb mariadb_11_8
a: CREATE TABLE inventory_reservation (reservation_id INT UNSIGNED NOT NULL AUTO_INCREMENT, stock_id INT UNSIGNED NOT NULL, sku VARCHAR(64) NOT NULL, quantity DECIMAL(10,4) NOT NULL DEFAULT 0, metadata VARCHAR(255), PRIMARY KEY (reservation_id), INDEX s (stock_id, sku, quantity))
a: CREATE TABLE stock (sku VARCHAR(64) PRIMARY KEY, quantity DECIMAL(12,4) NOT NULL)
a: INSERT INTO stock VALUES ('a', 1)
a: BEGIN
b: BEGIN
a: SELECT SUM(quantity) FROM inventory_reservation WHERE sku = 'a' AND stock_id = 1
b: SELECT SUM(quantity) FROM inventory_reservation WHERE sku = 'a' AND stock_id = 1
a: INSERT INTO inventory_reservation (stock_id, sku, quantity) VALUES (1, 'a', -1)
b: INSERT INTO inventory_reservation (stock_id, sku, quantity) VALUES (1, 'a', -1)
a: COMMIT
b: COMMIT
a: SELECT s.quantity + COALESCE(SUM(r.quantity), 0) AS salable FROM stock s LEFT JOIN inventory_reservation r ON r.sku = s.sku GROUP BY s.sku, s.quantity
a: SELECT GROUP_CONCAT(reservation_id) FROM inventory_reservation GROUP BY stock_id, sku HAVING SUM(quantity) = 0

== orleans: membership version and reminders
on mysql mariadb mariadb_11_8
a: CREATE TABLE OrleansMembershipVersionTable (DeploymentId NVARCHAR(150) NOT NULL, Timestamp TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, Version INT NOT NULL DEFAULT 0, CONSTRAINT PK_V PRIMARY KEY(DeploymentId))
a: INSERT INTO OrleansMembershipVersionTable (DeploymentId) SELECT * FROM (SELECT 'd') AS TMP WHERE NOT EXISTS (SELECT 1 FROM OrleansMembershipVersionTable WHERE DeploymentId = 'd' FOR UPDATE)
a: INSERT INTO OrleansMembershipVersionTable (DeploymentId) SELECT * FROM (SELECT 'd') AS TMP WHERE NOT EXISTS (SELECT 1 FROM OrleansMembershipVersionTable WHERE DeploymentId = 'd')
a: BEGIN
a: UPDATE OrleansMembershipVersionTable SET Timestamp = UTC_TIMESTAMP(), Version = Version + 1 WHERE DeploymentId = 'd' AND Version = 0
b: UPDATE OrleansMembershipVersionTable SET Timestamp = UTC_TIMESTAMP(), Version = Version + 1 WHERE DeploymentId = 'd' AND Version = 0
a: COMMIT
a: SELECT DeploymentId, Version FROM OrleansMembershipVersionTable

== with_advisory_lock: the lock is taken again by whoever gets the same connection
on mysql mariadb mariadb_11_8
a: SELECT GET_LOCK('sync', 0)
a: SELECT GET_LOCK('sync', 0)
b: SELECT GET_LOCK('sync', 0)
a: SELECT RELEASE_LOCK('sync')
b: SELECT GET_LOCK('sync', 0)
a: SELECT RELEASE_LOCK('sync')
b: SELECT GET_LOCK('sync', 0)

== ids of inserts that were ignored
on mysql mariadb mariadb_11_8
a: CREATE TABLE members (id INT AUTO_INCREMENT PRIMARY KEY, account VARCHAR(50) UNIQUE, seen INT DEFAULT 0)
a: INSERT INTO members (account) VALUES ('a'), ('b')
a: SELECT LAST_INSERT_ID()
a: INSERT IGNORE INTO members (account) VALUES ('b')
a: SELECT LAST_INSERT_ID(), ROW_COUNT()
a: INSERT INTO members (account) VALUES ('b') ON DUPLICATE KEY UPDATE seen = seen + 1
a: SELECT LAST_INSERT_ID()
a: INSERT INTO members (account) VALUES ('b') ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), seen = seen + 1
a: SELECT LAST_INSERT_ID()
a: REPLACE INTO members (account) VALUES ('a')
a: SELECT LAST_INSERT_ID()

== slm queue: release while another waits
on mysql mariadb mariadb_11_8
a: CREATE TABLE queue_default (id int(11) NOT NULL AUTO_INCREMENT, queue varchar(64) NOT NULL, data mediumtext NOT NULL, status smallint(1) NOT NULL, created datetime(6) NOT NULL, scheduled datetime(6) NOT NULL, executed datetime(6) DEFAULT NULL, finished datetime(6) DEFAULT NULL, priority int DEFAULT 1024 NOT NULL, PRIMARY KEY (id), KEY pop (status,queue,scheduled,priority))
a: INSERT INTO queue_default (queue, data, status, created, scheduled) VALUES ('q', 'x', 1, '2024-01-01', '2024-01-01'), ('q', 'y', 1, '2024-01-01', '2024-01-01')
a: BEGIN
a: SELECT * FROM queue_default WHERE (status = 1) AND (queue = 'q') AND (scheduled <= '2024-01-01 00:00:01') ORDER BY priority ASC, scheduled ASC LIMIT 1 FOR UPDATE
b: BEGIN
b: SELECT * FROM queue_default WHERE (status = 1) AND (queue = 'q') AND (scheduled <= '2024-01-01 00:00:01') ORDER BY priority ASC, scheduled ASC LIMIT 1 FOR UPDATE
a: UPDATE queue_default SET status = 2, executed = '2024-01-01 00:00:01' WHERE id = 1 AND status = 1
a: COMMIT
b: COMMIT

== mediawiki: job queue and row locks
on mysql mariadb mariadb_11_8
a: CREATE TABLE job (job_id INT UNSIGNED AUTO_INCREMENT NOT NULL, job_cmd VARBINARY(60) DEFAULT '' NOT NULL, job_namespace INT NOT NULL, job_title VARBINARY(255) NOT NULL, job_timestamp BINARY(14) DEFAULT NULL, job_params MEDIUMBLOB NOT NULL, job_random INT UNSIGNED DEFAULT 0 NOT NULL, job_attempts INT UNSIGNED DEFAULT 0 NOT NULL, job_token VARBINARY(32) DEFAULT '' NOT NULL, job_token_timestamp BINARY(14) DEFAULT NULL, job_sha1 VARBINARY(32) DEFAULT '' NOT NULL, INDEX job_sha1 (job_sha1), INDEX job_cmd_token (job_cmd, job_token, job_random), PRIMARY KEY(job_id))
a: INSERT IGNORE INTO job (job_cmd,job_namespace,job_title,job_params,job_timestamp,job_sha1,job_random) VALUES ('refresh',0,'A','','20240101000000','s1',5),('refresh',0,'B','','20240101000000','s2',9)
a: SELECT job_id,job_cmd,job_title FROM job WHERE job_cmd = 'refresh' AND job_token = '' AND (job_random >= 3) ORDER BY job_random ASC LIMIT 1
a: UPDATE job SET job_token = 't1',job_token_timestamp = '20240101000001',job_attempts = job_attempts+1 WHERE job_cmd = 'refresh' AND job_id = 1 AND job_token = ''
b: UPDATE job SET job_token = 't2',job_token_timestamp = '20240101000001',job_attempts = job_attempts+1 WHERE job_cmd = 'refresh' AND job_id = 1 AND job_token = ''
b: UPDATE job SET job_token = 't2' WHERE job_cmd = 'refresh' AND job_token = '' ORDER BY job_random ASC LIMIT 1
b: SELECT job_id, job_timestamp FROM job WHERE job_cmd = 'refresh' AND job_token = 't2' LIMIT 1
a: DELETE FROM job WHERE job_cmd = 'refresh' AND job_id = 1
