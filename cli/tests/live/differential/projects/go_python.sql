# Queues, stores and schedulers of Go, Python and JavaScript programs, on MySQL and MariaDB.

== kine: mysql
on mysql mariadb mariadb_11_8
a: CREATE TABLE IF NOT EXISTS kine (id BIGINT UNSIGNED AUTO_INCREMENT, name VARCHAR(630) CHARACTER SET ascii, created INTEGER, deleted INTEGER, create_revision BIGINT UNSIGNED, prev_revision BIGINT UNSIGNED, lease INTEGER, value MEDIUMBLOB, old_value MEDIUMBLOB, PRIMARY KEY (id))
a: CREATE INDEX kine_name_index ON kine (name)
a: CREATE INDEX kine_name_id_index ON kine (name,id)
a: CREATE INDEX kine_id_deleted_index ON kine (id,deleted)
a: CREATE INDEX kine_prev_revision_index ON kine (prev_revision)
a: CREATE UNIQUE INDEX kine_name_prev_revision_uindex ON kine (name, prev_revision)
a: INSERT INTO kine(name, created, deleted, create_revision, prev_revision, lease, value, old_value) values('/r/a', 1, 0, 0, 0, 0, 'v1', '')
b: INSERT INTO kine(name, created, deleted, create_revision, prev_revision, lease, value, old_value) values('/r/a', 1, 0, 0, 0, 0, 'v1', '')
a: INSERT INTO kine(name, created, deleted, create_revision, prev_revision, lease, value, old_value) values('/r/a', 0, 0, 1, 1, 0, 'v2', 'v1')
a: INSERT INTO kine(name, created, deleted, create_revision, prev_revision, lease, value, old_value) values('/r/b', 1, 0, 0, 0, 0, 'w', '')
a: SELECT MAX(rkv.id) AS id FROM kine AS rkv
a: SELECT (SELECT MAX(rkv.id) AS id FROM kine AS rkv), (SELECT MAX(crkv.prev_revision) AS prev_revision FROM kine AS crkv WHERE crkv.name = 'compact_rev_key'), kv.id AS theid, kv.name AS thename, kv.created, kv.deleted, kv.create_revision, kv.prev_revision, kv.lease, kv.value, kv.old_value FROM kine AS kv JOIN (SELECT MAX(mkv.id) AS id FROM kine AS mkv WHERE mkv.name LIKE '/r/%' GROUP BY mkv.name) AS maxkv ON maxkv.id = kv.id WHERE kv.deleted = 0 OR 0 ORDER BY kv.name ASC, kv.id ASC LIMIT 10001
a: SELECT * FROM (SELECT (SELECT MAX(rkv.id) AS id FROM kine AS rkv), kv.id AS theid, kv.name AS thename FROM kine AS kv JOIN (SELECT MAX(mkv.id) AS id FROM kine AS mkv WHERE mkv.name LIKE '/r/%' AND mkv.id <= 3 GROUP BY mkv.name) AS maxkv ON maxkv.id = kv.id WHERE kv.deleted = 0 OR 0) AS lkv ORDER BY lkv.thename ASC
a: SELECT COUNT(c.theid) FROM (SELECT kv.id AS theid FROM kine AS kv JOIN (SELECT MAX(mkv.id) AS id FROM kine AS mkv WHERE mkv.name LIKE '/r/%' GROUP BY mkv.name) AS maxkv ON maxkv.id = kv.id WHERE kv.deleted = 0) c
a: DELETE kv FROM kine AS kv INNER JOIN (SELECT kp.prev_revision AS id FROM kine AS kp WHERE kp.name != 'compact_rev_key' AND kp.prev_revision != 0 AND kp.id <= 3 UNION SELECT kd.id AS id FROM kine AS kd WHERE kd.deleted != 0 AND kd.id <= 3) AS ks ON kv.id = ks.id
a: UPDATE kine SET prev_revision = GREATEST(COALESCE(prev_revision, 0), 3) WHERE name = 'compact_rev_key'
a: SELECT id, name, value FROM kine ORDER BY id
a: SELECT SUM(data_length + index_length) IS NOT NULL AS n FROM information_schema.TABLES WHERE table_schema = DATABASE() AND table_name = 'kine'

== airflow: scheduler on mysql
on mysql mariadb mariadb_11_8
a: CREATE TABLE dag_run (id INTEGER NOT NULL AUTO_INCREMENT, dag_id VARCHAR(250) COLLATE utf8mb3_bin NOT NULL, state VARCHAR(50), run_id VARCHAR(250) COLLATE utf8mb3_bin NOT NULL, last_scheduling_decision TIMESTAMP(6) NULL, execution_date TIMESTAMP(6) NOT NULL DEFAULT now(6), PRIMARY KEY (id), UNIQUE dag_run_dag_id_run_id_key (dag_id, run_id), INDEX idx_last (last_scheduling_decision), INDEX idx_state (state))
a: CREATE TABLE slot_pool (id INTEGER NOT NULL AUTO_INCREMENT, pool VARCHAR(256), slots INTEGER, description TEXT, PRIMARY KEY (id), UNIQUE (pool))
a: CREATE TABLE task_instance (task_id VARCHAR(250) COLLATE utf8mb3_bin NOT NULL, dag_id VARCHAR(250) COLLATE utf8mb3_bin NOT NULL, run_id VARCHAR(250) COLLATE utf8mb3_bin NOT NULL, map_index INTEGER DEFAULT '-1' NOT NULL, state VARCHAR(20), pool VARCHAR(256) NOT NULL, pool_slots INTEGER NOT NULL, priority_weight INTEGER, queued_dttm TIMESTAMP(6) NULL, PRIMARY KEY (dag_id, task_id, run_id, map_index), CONSTRAINT task_instance_dag_run_fkey FOREIGN KEY(dag_id, run_id) REFERENCES dag_run (dag_id, run_id) ON DELETE CASCADE, INDEX ti_state (state), INDEX ti_pool (pool, state, priority_weight))
a: INSERT INTO dag_run (dag_id, state, run_id, execution_date) VALUES ('d1', 'running', 'r1', '2024-01-01 00:00:00'), ('d2', 'running', 'r1', '2024-01-01 00:00:00')
a: INSERT INTO slot_pool (pool, slots, description) VALUES ('default_pool', 128, 'Default pool')
a: INSERT INTO task_instance (task_id, dag_id, run_id, state, pool, pool_slots, priority_weight) VALUES ('t1', 'd1', 'r1', 'scheduled', 'default_pool', 1, 2), ('t2', 'd1', 'r1', 'scheduled', 'default_pool', 1, 1)
a: BEGIN
b: BEGIN
a: SELECT dag_run.id, dag_run.dag_id FROM dag_run WHERE dag_run.state = 'running' ORDER BY dag_run.last_scheduling_decision IS NULL DESC, dag_run.last_scheduling_decision, dag_run.execution_date, dag_run.id LIMIT 1 FOR UPDATE SKIP LOCKED
b: SELECT slot_pool.pool, slot_pool.slots FROM slot_pool FOR UPDATE NOWAIT
a: SELECT slot_pool.pool, slot_pool.slots FROM slot_pool FOR UPDATE NOWAIT
b: SELECT task_instance.pool, task_instance.state, CAST(sum(task_instance.pool_slots) AS SIGNED) FROM task_instance WHERE task_instance.state IN ('running', 'queued', 'scheduled') GROUP BY task_instance.pool, task_instance.state
b: UPDATE task_instance SET state='queued', queued_dttm='2024-01-01 00:00:05' WHERE task_instance.dag_id = 'd1' AND task_instance.task_id IN ('t1') AND task_instance.run_id = 'r1' AND task_instance.state = 'scheduled'
b: COMMIT
a: ROLLBACK
a: SELECT task_id, state FROM task_instance ORDER BY -task_instance.priority_weight, task_id
a: SELECT GET_LOCK('airflow_scheduler_critical_section', 30)
a: DELETE FROM dag_run WHERE id = 1
a: SELECT COUNT(*) AS count_1 FROM (SELECT task_id FROM task_instance) AS anon_1

== celery and django: beats, select_for_update, get_or_create
on mysql mariadb mariadb_11_8
a: SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED
a: SET SQL_AUTO_IS_NULL = 0
a: CREATE TABLE `celery_taskmeta` (id INTEGER NOT NULL AUTO_INCREMENT, task_id VARCHAR(155), status VARCHAR(50), result BLOB, date_done DATETIME, traceback TEXT, PRIMARY KEY (id), UNIQUE (task_id))
a: INSERT INTO celery_taskmeta (task_id, status, result, date_done, traceback) VALUES ('t1', 'PENDING', NULL, '2024-01-01 00:00:00', NULL)
a: UPDATE celery_taskmeta SET status='SUCCESS', result='\x80' WHERE celery_taskmeta.id = 1
a: CREATE TABLE `app_job` (`id` bigint AUTO_INCREMENT NOT NULL PRIMARY KEY, `uuid` char(32) NOT NULL UNIQUE, `state` varchar(20) NOT NULL, `next_task` varchar(100) NOT NULL, `workspace` json NULL, `queue_name` varchar(20) NOT NULL, `priority` smallint NOT NULL, `run_after` datetime(6) NULL, `created` datetime(6) NOT NULL)
a: CREATE INDEX `app_job_priority` ON `app_job` (`priority` DESC, `created`)
a: CREATE INDEX `app_job_priority` ON `app_job` (`priority`, `created`)
a: INSERT INTO `app_job` (`uuid`, `state`, `next_task`, `workspace`, `queue_name`, `priority`, `run_after`, `created`) VALUES ('u1', 'READY', '', '{}', 'q', 0, NULL, '2024-01-01 00:00:00.000001')
a: BEGIN
a: SELECT `app_job`.`id`, `app_job`.`state`, `app_job`.`workspace` FROM `app_job` WHERE (`app_job`.`queue_name` = 'q' AND `app_job`.`state` IN ('READY', 'NEW') AND (`app_job`.`run_after` IS NULL OR `app_job`.`run_after` <= '2024-01-01 00:00:01')) ORDER BY `app_job`.`priority` DESC, `app_job`.`created` ASC LIMIT 1 FOR UPDATE SKIP LOCKED
b: SELECT (1) AS `a` FROM `app_job` WHERE `app_job`.`queue_name` = 'q' LIMIT 1
b: SELECT `app_job`.`id` FROM `app_job` WHERE `app_job`.`id` = 1 LIMIT 21 FOR UPDATE NOWAIT
a: UPDATE `app_job` SET `state` = 'PROCESSING', `workspace` = JSON_OBJECT('n', 1) WHERE `app_job`.`id` = 1
a: COMMIT
a: SELECT `workspace` FROM `app_job` WHERE JSON_EXTRACT(`app_job`.`workspace`, '$.n') = 1
a: SELECT COUNT(*) AS `__count` FROM `app_job` WHERE NOT (`app_job`.`state` = 'READY' AND `app_job`.`state` IS NOT NULL)
a: INSERT IGNORE INTO `app_job` (`uuid`, `state`, `next_task`, `queue_name`, `priority`, `created`) VALUES ('u1', 'READY', '', 'q', 0, '2024-01-01')

== hasura, n8n, bullish: knex and typeorm on mysql
on mysql mariadb mariadb_11_8
a: create table `knex_migrations_lock` (`index` int unsigned not null auto_increment primary key, `is_locked` int)
a: insert into `knex_migrations_lock` (`is_locked`) values (0)
a: update `knex_migrations_lock` set `is_locked` = 1 where `is_locked` = 0
b: update `knex_migrations_lock` set `is_locked` = 1 where `is_locked` = 0
a: CREATE TABLE `execution_entity` (`id` int NOT NULL AUTO_INCREMENT, `finished` tinyint NOT NULL, `mode` varchar(255) NOT NULL, `startedAt` datetime(3) NULL, `stoppedAt` datetime(3) NULL, `status` varchar(255) NULL, `deletedAt` datetime(3) NULL, PRIMARY KEY (`id`), INDEX `idx_s` (`stoppedAt`)) ENGINE=InnoDB
a: INSERT INTO `execution_entity`(`id`, `finished`, `mode`, `startedAt`, `stoppedAt`, `status`) VALUES (DEFAULT, 0, 'manual', '2024-01-01 00:00:00.123', NULL, 'new')
a: START TRANSACTION
a: SELECT `e`.`id` AS `e_id`, `e`.`status` AS `e_status` FROM `execution_entity` `e` WHERE `e`.`id` = 1 AND `e`.`deletedAt` IS NULL FOR UPDATE
b: UPDATE `execution_entity` SET `status` = 'running' WHERE `id` IN (1) AND `status` = 'new'
a: UPDATE `execution_entity` SET `status` = 'crashed', `stoppedAt` = CURRENT_TIMESTAMP(3) WHERE `id` IN (1)
a: COMMIT
b: SELECT COUNT(DISTINCT(`e`.`id`)) AS `cnt` FROM `execution_entity` `e`
b: SELECT VERSION() IS NOT NULL AS `version`

== temporal, cadence: shards and tasks on mysql
on mysql mariadb mariadb_11_8
a: CREATE TABLE shards (shard_id INT NOT NULL, range_id BIGINT NOT NULL, data MEDIUMBLOB NOT NULL, data_encoding VARCHAR(16) NOT NULL, PRIMARY KEY (shard_id))
a: CREATE TABLE task_queues (range_hash INT UNSIGNED NOT NULL, task_queue_id VARBINARY(272) NOT NULL, range_id BIGINT NOT NULL, data MEDIUMBLOB NOT NULL, data_encoding VARCHAR(16) NOT NULL, PRIMARY KEY (range_hash, task_queue_id))
a: CREATE TABLE tasks (range_hash INT UNSIGNED NOT NULL, task_queue_id VARBINARY(272) NOT NULL, task_id BIGINT NOT NULL, data MEDIUMBLOB NOT NULL, PRIMARY KEY (range_hash, task_queue_id, task_id))
a: INSERT INTO shards (shard_id, range_id, data, data_encoding) VALUES (1, 1, 'x', 'proto3')
a: BEGIN
b: BEGIN
a: SELECT range_id FROM shards WHERE shard_id = 1 LOCK IN SHARE MODE
b: SELECT range_id FROM shards WHERE shard_id = 1 LOCK IN SHARE MODE
b: COMMIT
c: BEGIN
c: SELECT range_id FROM shards WHERE shard_id = 1 FOR UPDATE
a: INSERT INTO tasks(range_hash, task_queue_id, task_id, data) VALUES (5, 'q1', 1, 'd'), (5, 'q1', 2, 'd')
a: COMMIT
c: UPDATE shards SET range_id = 2, data = 'y', data_encoding = 'proto3' WHERE shard_id = 1
c: COMMIT
a: SELECT task_id, data FROM tasks WHERE range_hash = 5 AND task_queue_id = 'q1' AND task_id >= 1 AND task_id < 100 ORDER BY task_id LIMIT 10
a: DELETE FROM tasks WHERE range_hash = 5 AND task_queue_id = 'q1' AND task_id < 2 ORDER BY task_queue_id, task_id LIMIT 10
a: INSERT INTO task_queues (range_hash, task_queue_id, range_id, data, data_encoding) VALUES (5, 'q1', 1, 'x', 'p') ON DUPLICATE KEY UPDATE range_id=VALUES(range_id), data=VALUES(data)
a: REPLACE INTO task_queues (range_hash, task_queue_id, range_id, data, data_encoding) VALUES (5, 'q1', 2, 'x', 'p')

== gorm, migrate, goose: locks and migrations
on mysql mariadb mariadb_11_8
a: SELECT GET_LOCK('1593623107', 10)
a: CREATE TABLE IF NOT EXISTS `schema_migrations` (version bigint not null primary key, dirty boolean not null)
a: SELECT version, dirty FROM `schema_migrations` LIMIT 1
a: START TRANSACTION
a: DELETE FROM `schema_migrations` LIMIT 1
a: INSERT INTO `schema_migrations` (version, dirty) VALUES (5, TRUE)
a: COMMIT
a: SELECT RELEASE_LOCK('1593623107')
a: SELECT COUNT(1) FROM information_schema.tables WHERE table_schema = (SELECT DATABASE()) AND table_name = 'schema_migrations' LIMIT 1
a: CREATE TABLE `accounts` (`id` bigint unsigned AUTO_INCREMENT,`created_at` datetime(3) NULL,`deleted_at` datetime(3) NULL,`name` varchar(64),`balance` double DEFAULT 0,`meta` json,PRIMARY KEY (`id`),INDEX `idx_accounts_deleted_at` (`deleted_at`),CONSTRAINT `uni_accounts_name` UNIQUE (`name`))
a: INSERT INTO `accounts` (`created_at`,`deleted_at`,`name`,`balance`) VALUES ('2024-01-01 00:00:00.111',NULL,'a',1.5) ON DUPLICATE KEY UPDATE `balance`=VALUES(`balance`)
a: UPDATE `accounts` SET `balance`=balance - 0.5,`meta`=JSON_SET(COALESCE(`meta`, '{}'), '$.x', 3) WHERE (id = 1 AND balance >= 0.5) AND `accounts`.`deleted_at` IS NULL
a: SELECT * FROM `accounts` WHERE `accounts`.`id` = 1 AND `accounts`.`deleted_at` IS NULL ORDER BY `accounts`.`id` LIMIT 1 FOR UPDATE

== oneuptime, cockpit: window functions and CTE in claims
on mysql mariadb mariadb_11_8
a: CREATE TABLE job (id INT AUTO_INCREMENT PRIMARY KEY, grp VARCHAR(10) NOT NULL, state ENUM('ready','running','done') NOT NULL DEFAULT 'ready', due DATETIME NOT NULL, tries INT NOT NULL DEFAULT 0, KEY gs (grp, state, due))
a: INSERT INTO job (grp, due) VALUES ('a', '2024-01-01'), ('a', '2024-01-02'), ('b', '2024-01-01'), ('b', '2024-01-03')
a: WITH ranked AS (SELECT id, ROW_NUMBER() OVER (PARTITION BY grp ORDER BY due, id) AS n FROM job WHERE state = 'ready') SELECT id FROM ranked WHERE n = 1 ORDER BY id
a: UPDATE job JOIN (SELECT id, ROW_NUMBER() OVER (PARTITION BY grp ORDER BY due, id) AS n FROM job WHERE state = 'ready') r ON r.id = job.id AND r.n = 1 SET job.state = 'running', job.tries = job.tries + 1
a: SELECT id, state, state + 0, tries FROM job ORDER BY id
a: SELECT grp, SUM(state = 'running') AS running, SUM(IF(state = 'ready', 1, 0)) AS ready FROM job GROUP BY grp WITH ROLLUP
a: UPDATE job SET state = 'bad' WHERE id = 1
a: UPDATE job SET state = 2 WHERE id = 2
a: SELECT @id := MIN(id) FROM job WHERE state = 'ready'
a: UPDATE job SET state = 'done', id = LAST_INSERT_ID(id) WHERE state = 'running' ORDER BY id LIMIT 1
a: SELECT * FROM job WHERE id = LAST_INSERT_ID()
a: SET @claimed := NULL
a: UPDATE job SET state = 'running', tries = (@claimed := id) WHERE state = 'ready' ORDER BY due LIMIT 1
a: SELECT @claimed
a: SELECT ROW_COUNT()
