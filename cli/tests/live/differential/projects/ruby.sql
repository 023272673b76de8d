# Queues of programs written in Ruby.

== delayed_job: mysql
on mysql mariadb mariadb_11_8
a: CREATE TABLE `delayed_jobs` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `priority` int DEFAULT 0 NOT NULL, `attempts` int DEFAULT 0 NOT NULL, `handler` text NOT NULL, `last_error` text, `run_at` datetime(6), `locked_at` datetime(6), `failed_at` datetime(6), `locked_by` varchar(255), `queue` varchar(255), `created_at` datetime(6), `updated_at` datetime(6), INDEX `delayed_jobs_priority` (`priority`, `run_at`))
a: INSERT INTO `delayed_jobs` (`priority`, `attempts`, `handler`, `run_at`, `created_at`, `updated_at`) VALUES (0, 0, '--- 1', '2024-01-01 00:00:00.123456', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
a: INSERT INTO `delayed_jobs` (`priority`, `attempts`, `handler`, `run_at`, `created_at`, `updated_at`) VALUES (0, 0, '--- 2', '2024-01-01 00:00:00.123457', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
a: UPDATE `delayed_jobs` SET `delayed_jobs`.`locked_at` = '2024-01-01 01:00:00', `delayed_jobs`.`locked_by` = 'host:a' WHERE ((run_at <= '2024-01-01 01:00:00' AND (locked_at IS NULL OR locked_at < '2023-12-31 21:00:00') OR locked_by = 'host:a') AND failed_at IS NULL) ORDER BY priority ASC, run_at ASC LIMIT 1
b: UPDATE `delayed_jobs` SET `delayed_jobs`.`locked_at` = '2024-01-01 01:00:00', `delayed_jobs`.`locked_by` = 'host:b' WHERE ((run_at <= '2024-01-01 01:00:00' AND (locked_at IS NULL OR locked_at < '2023-12-31 21:00:00') OR locked_by = 'host:b') AND failed_at IS NULL) ORDER BY priority ASC, run_at ASC LIMIT 1
a: SELECT `delayed_jobs`.* FROM `delayed_jobs` WHERE `delayed_jobs`.`locked_at` = '2024-01-01 01:00:00' AND `delayed_jobs`.`locked_by` = 'host:a' AND `delayed_jobs`.`failed_at` IS NULL LIMIT 1
a: DELETE FROM `delayed_jobs` WHERE `delayed_jobs`.`id` = 1
b: UPDATE `delayed_jobs` SET `locked_by` = NULL, `locked_at` = NULL WHERE `delayed_jobs`.`locked_by` = 'host:b'

== solid_queue: mysql
on mysql mariadb mariadb_11_8
a: CREATE TABLE `solid_queue_jobs` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `queue_name` varchar(255) NOT NULL, `class_name` varchar(255) NOT NULL, `arguments` text, `priority` int DEFAULT 0 NOT NULL, `active_job_id` varchar(255), `scheduled_at` datetime(6), `finished_at` datetime(6), `concurrency_key` varchar(255), `created_at` datetime(6) NOT NULL, `updated_at` datetime(6) NOT NULL, INDEX `i1` (`active_job_id`), INDEX `i2` (`class_name`), INDEX `i3` (`finished_at`), INDEX `i4` (`queue_name`, `finished_at`), INDEX `i5` (`scheduled_at`, `finished_at`)) ENGINE=InnoDB
a: CREATE TABLE `solid_queue_ready_executions` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `job_id` bigint NOT NULL, `queue_name` varchar(255) NOT NULL, `priority` int DEFAULT 0 NOT NULL, `created_at` datetime(6) NOT NULL, UNIQUE INDEX `r1` (`job_id`), INDEX `r2` (`priority`, `job_id`), INDEX `r3` (`queue_name`, `priority`, `job_id`), CONSTRAINT `fk_ready` FOREIGN KEY (`job_id`) REFERENCES `solid_queue_jobs` (`id`) ON DELETE CASCADE)
a: CREATE TABLE `solid_queue_claimed_executions` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `job_id` bigint NOT NULL, `process_id` bigint, `created_at` datetime(6) NOT NULL, UNIQUE INDEX `c1` (`job_id`), INDEX `c2` (`process_id`, `job_id`), CONSTRAINT `fk_claimed` FOREIGN KEY (`job_id`) REFERENCES `solid_queue_jobs` (`id`) ON DELETE CASCADE)
a: CREATE TABLE `solid_queue_semaphores` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `key` varchar(255) NOT NULL, `value` int DEFAULT 1 NOT NULL, `expires_at` datetime(6) NOT NULL, `created_at` datetime(6) NOT NULL, `updated_at` datetime(6) NOT NULL, UNIQUE INDEX `s1` (`key`), INDEX `s2` (`expires_at`), INDEX `s3` (`key`, `value`))
a: BEGIN
a: INSERT INTO `solid_queue_jobs` (`queue_name`, `class_name`, `arguments`, `created_at`, `updated_at`) VALUES ('default', 'J', '{}', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
a: INSERT INTO `solid_queue_ready_executions` (`job_id`, `queue_name`, `priority`, `created_at`) VALUES (1, 'default', 0, '2024-01-01 00:00:00')
a: COMMIT
b: INSERT INTO `solid_queue_jobs` (`queue_name`, `class_name`, `arguments`, `created_at`, `updated_at`) VALUES ('default', 'J', '{}', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
b: INSERT INTO `solid_queue_ready_executions` (`job_id`, `queue_name`, `priority`, `created_at`) VALUES (2, 'default', 0, '2024-01-01 00:00:00')
a: BEGIN
a: SELECT `solid_queue_ready_executions`.`id`, `solid_queue_ready_executions`.`job_id` FROM `solid_queue_ready_executions` ORDER BY `solid_queue_ready_executions`.`priority` ASC, `solid_queue_ready_executions`.`job_id` ASC LIMIT 1 FOR UPDATE SKIP LOCKED
b: BEGIN
b: SELECT `solid_queue_ready_executions`.`id`, `solid_queue_ready_executions`.`job_id` FROM `solid_queue_ready_executions` WHERE `solid_queue_ready_executions`.`queue_name` = 'default' ORDER BY `solid_queue_ready_executions`.`priority` ASC, `solid_queue_ready_executions`.`job_id` ASC LIMIT 1 FOR UPDATE SKIP LOCKED
a: INSERT INTO `solid_queue_claimed_executions` (`job_id`, `process_id`, `created_at`) VALUES (1, 11, '2024-01-01 00:00:00') ON DUPLICATE KEY UPDATE `id`=`id`
a: SELECT `solid_queue_claimed_executions`.* FROM `solid_queue_claimed_executions` WHERE `solid_queue_claimed_executions`.`job_id` = 1
a: DELETE FROM `solid_queue_ready_executions` WHERE `solid_queue_ready_executions`.`job_id` = 1
a: COMMIT
b: INSERT INTO `solid_queue_claimed_executions` (`job_id`, `process_id`, `created_at`) VALUES (2, 12, '2024-01-01 00:00:00')
b: DELETE FROM `solid_queue_ready_executions` WHERE `solid_queue_ready_executions`.`job_id` IN (2)
b: COMMIT
a: INSERT INTO `solid_queue_semaphores` (`key`, `value`, `expires_at`, `created_at`, `updated_at`) VALUES ('k', 1, '2024-01-01 00:05:00', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
a: UPDATE `solid_queue_semaphores` SET value = value - 1, expires_at = '2024-01-01 00:06:00' WHERE `solid_queue_semaphores`.`key` = 'k' AND (value > 0)
b: UPDATE `solid_queue_semaphores` SET value = value - 1, expires_at = '2024-01-01 00:06:00' WHERE `solid_queue_semaphores`.`key` = 'k' AND (value > 0)
b: UPDATE `solid_queue_semaphores` SET `value` = COALESCE(`value`, 0) + 1 WHERE `key` = 'k' AND value < 1
b: SELECT 1 AS one FROM `solid_queue_semaphores` WHERE `solid_queue_semaphores`.`key` = 'k' LIMIT 1
b: SELECT DISTINCT `solid_queue_ready_executions`.`queue_name` FROM `solid_queue_ready_executions` WHERE `solid_queue_ready_executions`.`queue_name` LIKE 'def%'

== rails: create_or_find_by, counter cache, with_advisory_lock, schema migrations
on mysql mariadb mariadb_11_8
a: SET @@SESSION.sql_mode = CONCAT(@@sql_mode, ',STRICT_ALL_TABLES'), @@SESSION.sql_auto_is_null = 0, @@SESSION.wait_timeout = 2147483
a: SELECT GET_LOCK('3747392847', 0)
a: CREATE TABLE `schema_migrations` (`version` varchar(255) NOT NULL PRIMARY KEY)
a: CREATE TABLE IF NOT EXISTS `ar_internal_metadata` (`key` varchar(255) NOT NULL PRIMARY KEY, `value` varchar(255), `created_at` datetime(6) NOT NULL, `updated_at` datetime(6) NOT NULL)
a: CREATE TABLE `posts` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `slug` varchar(255), `comments_count` int DEFAULT 0 NOT NULL, `lock_version` int DEFAULT 0 NOT NULL, `created_at` datetime(6) NOT NULL)
a: CREATE UNIQUE INDEX `index_posts_on_slug` ON `posts` (`slug`)
a: CREATE TABLE `comments` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `post_id` bigint NOT NULL, `body` text, INDEX `index_comments_on_post_id` (`post_id`), CONSTRAINT `fk_rails_2fd19c0db7` FOREIGN KEY (`post_id`) REFERENCES `posts` (`id`))
a: SELECT RELEASE_LOCK('3747392847')
a: BEGIN
b: BEGIN
a: INSERT INTO `posts` (`slug`, `created_at`) VALUES ('a', '2024-01-01 00:00:00')
b: SELECT `posts`.* FROM `posts` WHERE `posts`.`slug` = 'a' LIMIT 1
b: INSERT INTO `posts` (`slug`, `created_at`) VALUES ('a', '2024-01-01 00:00:00')
a: COMMIT
b: SELECT `posts`.* FROM `posts` WHERE `posts`.`slug` = 'a' LIMIT 1
b: SELECT `posts`.* FROM `posts` WHERE `posts`.`slug` = 'a' LIMIT 1 FOR UPDATE
b: ROLLBACK
a: BEGIN
b: BEGIN
a: INSERT INTO `comments` (`post_id`, `body`) VALUES (1, 'x')
b: INSERT INTO `comments` (`post_id`, `body`) VALUES (1, 'y')
a: UPDATE `posts` SET `posts`.`comments_count` = COALESCE(`posts`.`comments_count`, 0) + 1 WHERE `posts`.`id` = 1
b: UPDATE `posts` SET `posts`.`comments_count` = COALESCE(`posts`.`comments_count`, 0) + 1 WHERE `posts`.`id` = 1
a: COMMIT
b: ROLLBACK
a: UPDATE `posts` SET `posts`.`slug` = 'b', `posts`.`lock_version` = 1 WHERE `posts`.`id` = 1 AND `posts`.`lock_version` = 0
b: UPDATE `posts` SET `posts`.`slug` = 'c', `posts`.`lock_version` = 1 WHERE `posts`.`id` = 1 AND `posts`.`lock_version` = 0
a: SELECT 1 AS one FROM `posts` WHERE `posts`.`slug` = BINARY 'b' LIMIT 1
a: SELECT `posts`.`slug`, COUNT(`comments`.`id`) AS n FROM `posts` LEFT OUTER JOIN `comments` ON `comments`.`post_id` = `posts`.`id` GROUP BY `posts`.`id`
a: DELETE FROM `posts` WHERE `posts`.`id` = 1

== solid_queue and delayed_job: sqlite
on sqlite
a: PRAGMA foreign_keys = ON
a: PRAGMA synchronous = NORMAL
a: PRAGMA mmap_size = 134217728
a: PRAGMA journal_size_limit = 67108864
a: PRAGMA cache_size = 2000
a: CREATE TABLE "solid_queue_jobs" ("id" integer PRIMARY KEY AUTOINCREMENT NOT NULL, "queue_name" varchar NOT NULL, "class_name" varchar NOT NULL, "arguments" text, "priority" integer DEFAULT 0 NOT NULL, "finished_at" datetime(6), "created_at" datetime(6) NOT NULL)
a: CREATE TABLE "solid_queue_ready_executions" ("id" integer PRIMARY KEY AUTOINCREMENT NOT NULL, "job_id" bigint NOT NULL, "queue_name" varchar NOT NULL, "priority" integer DEFAULT 0 NOT NULL, CONSTRAINT "fk_rails_81fcbd66af" FOREIGN KEY ("job_id") REFERENCES "solid_queue_jobs" ("id") ON DELETE CASCADE)
a: CREATE UNIQUE INDEX "index_ready" ON "solid_queue_ready_executions" ("job_id") /*application='X'*/
a: BEGIN immediate TRANSACTION
b: BEGIN immediate TRANSACTION
a: INSERT INTO "solid_queue_jobs" ("queue_name", "class_name", "arguments", "created_at") VALUES ('d', 'J', '{}', '2024-01-01 00:00:00.000000') RETURNING "id"
a: INSERT INTO "solid_queue_ready_executions" ("job_id", "queue_name") VALUES (1, 'd') ON CONFLICT DO NOTHING RETURNING "id"
a: COMMIT TRANSACTION
b: BEGIN deferred TRANSACTION
b: SELECT "solid_queue_ready_executions"."id", "solid_queue_ready_executions"."job_id" FROM "solid_queue_ready_executions" ORDER BY "solid_queue_ready_executions"."priority" ASC, "solid_queue_ready_executions"."job_id" ASC LIMIT 3
b: SAVEPOINT active_record_1
b: DELETE FROM "solid_queue_ready_executions" WHERE "solid_queue_ready_executions"."job_id" = 1
b: RELEASE SAVEPOINT active_record_1
b: ROLLBACK TRANSACTION
a: DELETE FROM "solid_queue_jobs" WHERE "solid_queue_jobs"."id" = 1
a: SELECT COUNT(*) FROM "solid_queue_ready_executions"
a: SELECT sqlite_version(*) IS NOT NULL AS ok
a: SELECT name FROM sqlite_master WHERE type = 'table' AND name <> 'sqlite_sequence' ORDER BY name
a: PRAGMA table_info("solid_queue_jobs")
a: PRAGMA foreign_key_list("solid_queue_ready_executions")
a: PRAGMA index_list("solid_queue_ready_executions")
