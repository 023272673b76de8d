# Queues and locks of programs written in PHP.

== laravel: jobs table
on mysql mariadb mariadb_11_8
a: create table `jobs` (`id` bigint unsigned not null auto_increment primary key, `queue` varchar(255) not null, `payload` longtext not null, `attempts` tinyint unsigned not null, `reserved_at` int unsigned null, `available_at` int unsigned not null, `created_at` int unsigned not null) default character set utf8mb4 collate 'utf8mb4_unicode_ci'
a: alter table `jobs` add index `jobs_queue_index`(`queue`)
a: insert into `jobs` (`queue`, `attempts`, `reserved_at`, `available_at`, `created_at`, `payload`) values ('default', 0, null, 1700000000, 1700000000, '{"job":"A"}')
a: insert into `jobs` (`queue`, `attempts`, `reserved_at`, `available_at`, `created_at`, `payload`) values ('default', 0, null, 1700000000, 1700000000, '{"job":"B"}'), ('mail', 0, null, 1700000000, 1700000000, '{"job":"C"}')
a: set session transaction isolation level read committed
a: start transaction
b: start transaction
a: select * from `jobs` where `queue` = 'default' and ((`reserved_at` is null and `available_at` <= 1700000001) or (`reserved_at` <= 1699999911)) order by `id` asc limit 1 FOR UPDATE SKIP LOCKED
b: select * from `jobs` where `queue` = 'default' and ((`reserved_at` is null and `available_at` <= 1700000001) or (`reserved_at` <= 1699999911)) order by `id` asc limit 1 FOR UPDATE SKIP LOCKED
a: update `jobs` set `reserved_at` = 1700000001, `attempts` = 1 where `id` = 1
a: commit
b: update `jobs` set `reserved_at` = 1700000001, `attempts` = 1 where `id` = 2
b: commit
a: start transaction
a: select * from `jobs` where `id` = 1 limit 1 for update
a: delete from `jobs` where `id` = 1
a: commit
b: select count(*) as aggregate from `jobs` where `queue` = 'default'
b: select count(*) as aggregate from `jobs` where `queue` = 'default' and `reserved_at` is null and `available_at` <= 1700000001
b: select `available_at` from `jobs` where `queue` = 'default' and `reserved_at` is null order by `available_at` asc limit 1
b: select exists(select * from `jobs` where `queue` = 'mail') as `exists`

== laravel: cache and cache locks
on mysql mariadb mariadb_11_8
a: create table `cache` (`key` varchar(255) not null, `value` mediumtext not null, `expiration` int not null, primary key (`key`)) default character set utf8mb4 collate 'utf8mb4_unicode_ci'
a: create table `cache_locks` (`key` varchar(255) not null, `owner` varchar(255) not null, `expiration` int not null, primary key (`key`))
a: insert into `cache_locks` (`key`, `owner`, `expiration`) values ('report', 'abc', 1700000010)
b: insert into `cache_locks` (`key`, `owner`, `expiration`) values ('report', 'def', 1700000010)
b: update `cache_locks` set `owner` = 'def', `expiration` = 1700000020 where `key` = 'report' and (`owner` = 'def' or `expiration` <= 1700000005)
b: delete from `cache_locks` where `expiration` <= 1700000005
a: delete from `cache_locks` where `key` = 'report' and `owner` = 'abc'
a: insert into `cache` (`expiration`, `key`, `value`) values (1700000010, 'n', 'i:1;') on duplicate key update `expiration` = values(`expiration`), `key` = values(`key`), `value` = values(`value`)
b: insert ignore into `cache` (`key`, `value`, `expiration`) values ('n', 'i:1;', 1700000010)
a: start transaction
a: select * from `cache` where `key` = 'n' limit 1 for update
b: update `cache` set `value` = 'i:5;' where `key` = 'n'
a: update `cache` set `value` = 'i:2;' where `key` = 'n'
a: commit
a: select * from `cache` where `key` in ('n', 'm') and `expiration` > 1700000001

== laravel: failed jobs, batches, upsert with an alias
on mysql
a: create table `job_batches` (`id` varchar(255) not null, `name` varchar(255) not null, `total_jobs` int not null, `pending_jobs` int not null, `failed_jobs` int not null, `failed_job_ids` longtext not null, `options` mediumtext null, `cancelled_at` int null, `created_at` int not null, `finished_at` int null, primary key (`id`))
a: insert into `job_batches` (`id`, `name`, `total_jobs`, `pending_jobs`, `failed_jobs`, `failed_job_ids`, `options`, `created_at`, `cancelled_at`, `finished_at`) values ('x1', '', 2, 2, 0, '[]', 'a:0:{}', 1, null, null)
a: start transaction
a: select * from `job_batches` where `id` = 'x1' limit 1 for update
b: update `job_batches` set `total_jobs` = total_jobs + 1, `pending_jobs` = pending_jobs + 1, `finished_at` = null where `id` = 'x1'
a: update `job_batches` set `pending_jobs` = 1, `failed_jobs` = 0, `failed_job_ids` = '[]' where `id` = 'x1'
a: commit
b: select total_jobs, pending_jobs from `job_batches`
a: create table `failed_jobs` (`id` bigint unsigned not null auto_increment primary key, `uuid` varchar(255) not null, `connection` text not null, `queue` text not null, `payload` longtext not null, `exception` longtext not null, `failed_at` timestamp not null default CURRENT_TIMESTAMP, unique `failed_jobs_uuid_unique`(`uuid`))
a: insert into `failed_jobs` (`uuid`, `connection`, `queue`, `payload`, `exception`) values ('u1', 'database', 'default', '{}', 'E')
a: insert into `failed_jobs` (`uuid`, `connection`, `queue`, `payload`, `exception`) values ('u1', 'database', 'default', '{}', 'E')
a: select id, uuid, queue from `failed_jobs` order by `id` desc
a: insert into `job_batches` (`id`, `name`, `total_jobs`, `pending_jobs`, `failed_jobs`, `failed_job_ids`, `created_at`) values ('x1', 'n', 1, 1, 0, '', 1), ('x2', 'm', 1, 1, 0, '', 1) as laravel_upsert_alias on duplicate key update `name` = `laravel_upsert_alias`.`name`
a: select id, name from job_batches order by id

== laravel: sessions, users, firstOrCreate
on mysql mariadb mariadb_11_8
a: create table `users` (`id` bigint unsigned not null auto_increment primary key, `name` varchar(255) not null, `email` varchar(255) not null, `votes` int not null default '0', `created_at` timestamp null, `updated_at` timestamp null)
a: alter table `users` add unique `users_email_unique`(`email`)
a: select * from `users` where (`email` = 'a@x') limit 1
b: select * from `users` where (`email` = 'a@x') limit 1
a: insert into `users` (`email`, `name`, `updated_at`, `created_at`) values ('a@x', 'a', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
a: savepoint trans2
b: insert into `users` (`email`, `name`, `updated_at`, `created_at`) values ('a@x', 'b', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
b: select * from `users` where (`email` = 'a@x') limit 1
b: update `users` set `votes` = `votes` + 1, `users`.`updated_at` = '2024-01-02 00:00:00' where `id` = 1
b: select `id`, `votes`, `updated_at` from `users`

== magento: cron schedule
on mysql mariadb mariadb_11_8
a: CREATE TABLE `cron_schedule` (`schedule_id` INT UNSIGNED NOT NULL AUTO_INCREMENT COMMENT 'Schedule ID', `job_code` VARCHAR(255) NOT NULL DEFAULT '0' COMMENT 'Job Code', `status` VARCHAR(7) NOT NULL DEFAULT 'pending' COMMENT 'Status', `messages` TEXT NULL COMMENT 'Messages', `created_at` TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP COMMENT 'Created At', `scheduled_at` TIMESTAMP NULL COMMENT 'Scheduled At', `executed_at` TIMESTAMP NULL COMMENT 'Executed At', `finished_at` TIMESTAMP NULL COMMENT 'Finished At', CONSTRAINT PRIMARY KEY (`schedule_id`), INDEX `CRON_SCHEDULE_JOB_CODE_STATUS_SCHEDULED_AT` (`job_code`,`status`,`scheduled_at`), INDEX `CRON_SCHEDULE_SCHEDULED_AT_STATUS` (`scheduled_at`,`status`)) ENGINE=innodb DEFAULT CHARSET=utf8mb4 DEFAULT COLLATE=utf8mb4_general_ci COMMENT='Cron Schedule'
a: INSERT INTO `cron_schedule` (`job_code`, `status`, `created_at`, `scheduled_at`) VALUES ('indexer', 'pending', '2024-01-01 00:00:00', '2024-01-01 00:05:00'), ('indexer', 'pending', '2024-01-01 00:00:00', '2024-01-01 00:06:00')
a: START TRANSACTION
a: UPDATE `cron_schedule` AS `current` LEFT JOIN `cron_schedule` AS `existing` ON existing.job_code = current.job_code AND existing.status = 'running' SET `current`.`status` = 'running' WHERE (current.schedule_id = 1) AND (current.status = 'pending') AND (existing.schedule_id IS NULL)
b: UPDATE `cron_schedule` SET `status` = 'running' WHERE schedule_id = 2 AND status = 'pending'
a: COMMIT
b: SELECT `main_table`.* FROM `cron_schedule` AS `main_table` WHERE (`status` = 'pending') AND (`job_code` IN ('indexer', 'sitemap'))
b: SELECT schedule_id, status FROM cron_schedule ORDER BY schedule_id
b: UPDATE `cron_schedule` SET `status` = 'error', `messages` = 'Time' WHERE (`status` = 'running') AND (`executed_at` < UTC_TIMESTAMP() - INTERVAL 1 DAY)
b: DELETE FROM `cron_schedule` WHERE (`status` IN ('success', 'missed')) AND (`created_at` < '2024-01-01 12:00:00')

== magento: message queue
on mysql mariadb mariadb_11_8
a: CREATE TABLE queue_message (id BIGINT UNSIGNED NOT NULL AUTO_INCREMENT, topic_name VARCHAR(255) NULL, body LONGTEXT NULL, PRIMARY KEY (id)) ENGINE=InnoDB
a: CREATE TABLE queue (id INT UNSIGNED NOT NULL AUTO_INCREMENT, name VARCHAR(255) NULL, PRIMARY KEY (id), CONSTRAINT QUEUE_NAME UNIQUE KEY (name)) ENGINE=InnoDB
a: CREATE TABLE queue_message_status (id BIGINT UNSIGNED NOT NULL AUTO_INCREMENT, queue_id INT UNSIGNED NOT NULL, message_id BIGINT UNSIGNED NOT NULL, updated_at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, status SMALLINT UNSIGNED NOT NULL, number_of_trials SMALLINT UNSIGNED NOT NULL DEFAULT 0, PRIMARY KEY (id), CONSTRAINT fk_m FOREIGN KEY (message_id) REFERENCES queue_message (id) ON DELETE CASCADE, CONSTRAINT fk_q FOREIGN KEY (queue_id) REFERENCES queue (id) ON DELETE CASCADE, CONSTRAINT qm UNIQUE KEY (queue_id, message_id), INDEX st (status, updated_at)) ENGINE=InnoDB
a: INSERT INTO queue (name) VALUES ('export'), ('async')
a: INSERT INTO queue_message (topic_name, body) VALUES ('t', '{}'), ('t', '{}')
a: INSERT INTO queue_message_status (queue_id, message_id, status) SELECT q.id, m.id, 2 FROM queue q CROSS JOIN queue_message m WHERE q.name = 'export'
a: SELECT queue_message.topic_name, queue_message.body, queue_message_status.id AS relation_id, queue.name AS queue_name FROM queue_message INNER JOIN queue_message_status ON queue_message.id = queue_message_status.message_id INNER JOIN queue ON queue.id = queue_message_status.queue_id WHERE queue_message_status.status IN (2, 5) AND queue.name = 'export' ORDER BY queue_message_status.updated_at ASC, queue_message_status.id ASC LIMIT 1
a: BEGIN
a: UPDATE queue_message_status SET status = 3, number_of_trials = number_of_trials + 1 WHERE id IN (1) AND status IN (2, 5)
b: UPDATE queue_message_status SET status = 3 WHERE id IN (2) AND status IN (2, 5)
b: DELETE FROM queue_message WHERE id = 1
a: COMMIT
a: DELETE queue_message FROM queue_message LEFT JOIN queue_message_status ON queue_message.id = queue_message_status.message_id WHERE queue_message_status.id IS NULL
a: SELECT id, status, number_of_trials FROM queue_message_status

== drupal: semaphore and queue
on mysql mariadb mariadb_11_8
a: SET NAMES utf8mb4 COLLATE utf8mb4_general_ci
a: SET SESSION sql_mode = 'ANSI,TRADITIONAL'
a: CREATE TABLE `semaphore` (`name` VARCHAR(255) CHARACTER SET ascii COLLATE ascii_bin NOT NULL DEFAULT '', `value` VARCHAR(255) CHARACTER SET ascii NOT NULL DEFAULT '', `expire` DOUBLE NOT NULL, PRIMARY KEY (`name`), INDEX `value` (`value`), INDEX `expire` (`expire`)) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4
a: INSERT INTO `semaphore` (`name`, `value`, `expire`) VALUES ('cron', 'w1', 1700000000.5)
b: INSERT INTO semaphore (name, value, expire) VALUES ('cron', 'w2', 1700000000.5)
b: SELECT expire, value FROM semaphore WHERE name = 'cron'
b: DELETE FROM semaphore WHERE (name = 'cron') AND (value = 'w1') AND (expire <= 1700000001.5001)
a: UPDATE `semaphore` SET `expire`=1700000030.25 WHERE (`name` = 'cron') AND (`value` = 'w1')
a: CREATE TABLE `queue` (`item_id` INT unsigned NOT NULL auto_increment, `name` VARCHAR(255) NOT NULL DEFAULT '', `data` LONGBLOB DEFAULT NULL, `expire` INT NOT NULL DEFAULT 0, `created` INT NOT NULL DEFAULT 0, PRIMARY KEY (`item_id`), INDEX `name_created` (`name`, `created`), INDEX `expire` (`expire`))
a: INSERT INTO `queue` (`name`, `data`, `created`) VALUES ('q', 'a:0:{}', 10), ('q', 'a:1:{}', 10)
a: SELECT `data`, `created`, `item_id` FROM `queue` `q` WHERE `expire` = 0 AND `name` = 'q' ORDER BY `created`, `item_id` ASC LIMIT 0, 1
a: UPDATE `queue` SET `expire`=1700000000 WHERE (`item_id` = 1) AND (`expire` = 0)
b: UPDATE queue SET expire=1700000000 WHERE (item_id = 1) AND (expire = 0)
b: SELECT COUNT(item_id) FROM queue WHERE name = 'q'

== drupal: merge query of key-value
on mysql mariadb mariadb_11_8
a: CREATE TABLE key_value_expire (collection VARCHAR(128) CHARACTER SET ascii NOT NULL DEFAULT '', name VARCHAR(128) CHARACTER SET ascii NOT NULL DEFAULT '', value LONGBLOB NOT NULL, expire INT NOT NULL DEFAULT 2147483647, PRIMARY KEY (collection, name), INDEX expire (expire))
a: BEGIN
b: BEGIN
a: SELECT 1 AS expression FROM key_value_expire WHERE (name = 'k') AND (collection = 'c')
b: SELECT 1 AS expression FROM key_value_expire WHERE (name = 'k') AND (collection = 'c')
a: INSERT INTO key_value_expire (name, collection, value, expire) VALUES ('k', 'c', 'v', 5)
b: INSERT INTO key_value_expire (name, collection, value, expire) VALUES ('k', 'c', 'w', 5)
a: COMMIT
b: UPDATE key_value_expire SET value='w', expire=6 WHERE (name = 'k') AND (collection = 'c')
b: COMMIT
a: SELECT name, value FROM key_value_expire WHERE collection = 'c' AND name IN ('k') AND expire > 2

== wordpress: options, transients, cron lock
on mysql mariadb mariadb_11_8
a: CREATE TABLE wp_options (option_id bigint(20) unsigned NOT NULL auto_increment, option_name varchar(191) NOT NULL default '', option_value longtext NOT NULL, autoload varchar(20) NOT NULL default 'yes', PRIMARY KEY (option_id), UNIQUE KEY option_name (option_name), KEY autoload (autoload)) DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_520_ci
a: INSERT IGNORE INTO `wp_options` ( `option_name`, `option_value`, `autoload` ) VALUES ('core_updater.lock', '1700000000', 'off') /* LOCK */
b: INSERT IGNORE INTO `wp_options` ( `option_name`, `option_value`, `autoload` ) VALUES ('core_updater.lock', '1700000001', 'off') /* LOCK */
b: SELECT option_value FROM wp_options WHERE option_name = 'core_updater.lock' LIMIT 1
b: INSERT INTO `wp_options` (`option_name`, `option_value`, `autoload`) VALUES ('_transient_x', '1', 'on') ON DUPLICATE KEY UPDATE `option_name` = VALUES(`option_name`), `option_value` = VALUES(`option_value`), `autoload` = VALUES(`autoload`)
b: INSERT INTO `wp_options` (`option_name`, `option_value`, `autoload`) VALUES ('_transient_x', '2', 'on') ON DUPLICATE KEY UPDATE `option_name` = VALUES(`option_name`), `option_value` = VALUES(`option_value`), `autoload` = VALUES(`autoload`)
a: UPDATE `wp_options` SET `option_value` = '3' WHERE `option_name` = '_transient_x'
a: DELETE FROM `wp_options` WHERE `option_name` = 'core_updater.lock'
a: SELECT option_name, option_value FROM wp_options WHERE autoload IN ( 'yes', 'on', 'auto-on', 'auto' )
a: DELETE a, b FROM wp_options a, wp_options b WHERE a.option_name LIKE '\\_transient\\_%' AND a.option_name NOT LIKE '\\_transient\\_timeout\\_%' AND b.option_name = CONCAT( '_transient_timeout_', SUBSTRING( a.option_name, 12 ) ) AND b.option_value < 1700000000
a: SELECT SQL_CALC_FOUND_ROWS option_id FROM wp_options WHERE 1=1 ORDER BY option_id DESC LIMIT 0, 1

== action scheduler: claims
on mysql mariadb mariadb_11_8
a: CREATE TABLE wp_actionscheduler_actions (action_id bigint(20) unsigned NOT NULL auto_increment, hook varchar(191) NOT NULL, status varchar(20) NOT NULL, scheduled_date_gmt datetime NULL default NULL, priority tinyint unsigned NOT NULL default '10', args varchar(191), group_id bigint(20) unsigned NOT NULL default '0', attempts int(11) NOT NULL default '0', last_attempt_gmt datetime NULL default NULL, claim_id bigint(20) unsigned NOT NULL default '0', PRIMARY KEY (action_id), KEY hook_status_scheduled_date_gmt (hook(163), status, scheduled_date_gmt), KEY claim_id_status_priority_scheduled_date_gmt (claim_id,status,priority,scheduled_date_gmt))
a: SET SESSION sql_mode = 'NO_ENGINE_SUBSTITUTION'
a: CREATE TABLE wp_actionscheduler_actions (action_id bigint(20) unsigned NOT NULL auto_increment, hook varchar(191) NOT NULL, status varchar(20) NOT NULL, scheduled_date_gmt datetime NULL default NULL, priority tinyint unsigned NOT NULL default '10', args varchar(191), group_id bigint(20) unsigned NOT NULL default '0', attempts int(11) NOT NULL default '0', last_attempt_gmt datetime NULL default NULL, claim_id bigint(20) unsigned NOT NULL default '0', PRIMARY KEY (action_id), KEY hook_status (hook, status, scheduled_date_gmt), KEY claim_id_status_priority_scheduled_date_gmt (claim_id,status,priority,scheduled_date_gmt))
a: CREATE TABLE wp_actionscheduler_claims (claim_id bigint(20) unsigned NOT NULL auto_increment, date_created_gmt datetime NULL default NULL, PRIMARY KEY (claim_id), KEY date_created_gmt (date_created_gmt))
a: INSERT INTO wp_actionscheduler_actions ( `hook`, `status`, `scheduled_date_gmt`, `group_id` ) VALUES ('h1', 'pending', '2024-01-01 00:00:00', 0), ('h2', 'pending', '2024-01-01 00:01:00', 0), ('h3', 'pending', '2030-01-01 00:01:00', 0)
a: INSERT INTO `wp_actionscheduler_claims` (`date_created_gmt`) VALUES ('2024-01-02 00:00:00')
a: SELECT LAST_INSERT_ID()
a: UPDATE wp_actionscheduler_actions t1 JOIN ( SELECT action_id from wp_actionscheduler_actions WHERE claim_id = 0 AND scheduled_date_gmt <= '2024-01-02 00:00:00' AND status = 'pending' ORDER BY priority ASC, attempts ASC, scheduled_date_gmt ASC, action_id ASC LIMIT 1 FOR UPDATE SKIP LOCKED ) t2 ON t1.action_id = t2.action_id SET claim_id=1, last_attempt_gmt='2024-01-02 00:00:00'
b: UPDATE wp_actionscheduler_actions SET claim_id=2, last_attempt_gmt='2024-01-02 00:00:00' WHERE claim_id = 0 AND scheduled_date_gmt <= '2024-01-02 00:00:00' AND status='pending' ORDER BY priority ASC, attempts ASC, scheduled_date_gmt ASC, action_id ASC LIMIT 25
b: SELECT action_id, claim_id FROM wp_actionscheduler_actions ORDER BY action_id
b: SELECT action_id, scheduled_date_gmt FROM wp_actionscheduler_actions WHERE claim_id = 1 ORDER BY priority ASC, attempts ASC, scheduled_date_gmt ASC, action_id ASC
b: INSERT INTO wp_actionscheduler_actions ( `hook`, `status`, `scheduled_date_gmt` ) SELECT 'h1', 'pending', '2024-01-01 00:00:00' FROM DUAL WHERE ( SELECT NULL FROM DUAL ) IS NULL
b: INSERT INTO wp_actionscheduler_actions ( `hook`, `status` ) SELECT 'h1', 'pending' FROM DUAL WHERE ( SELECT action_id FROM wp_actionscheduler_actions WHERE status IN ( 'pending', 'in-progress' ) AND hook = 'h1' LIMIT 1 ) IS NULL
b: UPDATE wp_actionscheduler_actions SET attempts = attempts+1, status='in-progress', last_attempt_gmt = '2024-01-02 00:00:00' WHERE action_id = 1
b: SELECT DISTINCT claim_id FROM wp_actionscheduler_actions WHERE status NOT IN ('complete') ORDER BY claim_id
b: SELECT a.status, count(a.status) as 'count' FROM wp_actionscheduler_actions a GROUP BY a.status ORDER BY a.status

== symfony messenger: doctrine transport
on mysql mariadb mariadb_11_8
a: CREATE TABLE messenger_messages (id BIGINT AUTO_INCREMENT NOT NULL, body LONGTEXT NOT NULL, headers LONGTEXT NOT NULL, queue_name VARCHAR(190) NOT NULL, created_at DATETIME NOT NULL COMMENT '(DC2Type:datetime_immutable)', available_at DATETIME NOT NULL, delivered_at DATETIME DEFAULT NULL, INDEX IDX_75EA56E0FB7336F0 (queue_name), INDEX IDX_75EA56E0E3BD61CE (available_at), INDEX IDX_75EA56E016BA31DB (delivered_at), PRIMARY KEY(id)) DEFAULT CHARACTER SET utf8mb4 COLLATE `utf8mb4_unicode_ci` ENGINE = InnoDB
a: INSERT INTO messenger_messages (body, headers, queue_name, created_at, available_at) VALUES('{}', '[]', 'default', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
a: INSERT INTO messenger_messages (body, headers, queue_name, created_at, available_at) VALUES('{}', '[]', 'default', '2024-01-01 00:00:00', '2024-01-01 00:00:00')
a: START TRANSACTION
a: SELECT m.* FROM messenger_messages m WHERE (m.queue_name = 'default') AND (m.delivered_at is null OR m.delivered_at < '2023-12-31 23:00:00') AND (m.available_at <= '2024-01-01 00:00:01') ORDER BY available_at ASC LIMIT 1 FOR UPDATE SKIP LOCKED
b: START TRANSACTION
b: SELECT m.* FROM messenger_messages m WHERE (m.queue_name = 'default') AND (m.delivered_at is null OR m.delivered_at < '2023-12-31 23:00:00') AND (m.available_at <= '2024-01-01 00:00:01') ORDER BY available_at ASC LIMIT 1 FOR UPDATE SKIP LOCKED
a: UPDATE messenger_messages SET delivered_at = '2024-01-01 00:00:01' WHERE id = 1
a: COMMIT
b: COMMIT
a: DELETE FROM messenger_messages WHERE delivered_at = '9999-12-31 23:59:59'
a: DELETE FROM messenger_messages WHERE id = 1
a: SELECT COUNT(m.id) AS message_count FROM messenger_messages m WHERE m.queue_name = 'default'
c: START TRANSACTION
c: SELECT w.id AS "id", w.* FROM messenger_messages w WHERE w.id IN(SELECT a.id FROM (SELECT m.id FROM messenger_messages m WHERE m.queue_name = 'default' AND m.available_at <= '2024-01-01 00:00:01' ORDER BY available_at ASC LIMIT 1) a) FOR UPDATE
c: COMMIT

== symfony lock: PDO store
on mysql mariadb mariadb_11_8
a: CREATE TABLE lock_keys (key_id VARCHAR(64) NOT NULL PRIMARY KEY, key_token VARCHAR(44) NOT NULL, key_expiration INTEGER UNSIGNED NOT NULL) COLLATE utf8mb4_bin, ENGINE = InnoDB
a: INSERT INTO lock_keys (key_id, key_token, key_expiration) VALUES ('h', 't1', UNIX_TIMESTAMP(NOW()) + 300)
b: INSERT INTO lock_keys (key_id, key_token, key_expiration) VALUES ('h', 't2', UNIX_TIMESTAMP(NOW()) + 300)
b: UPDATE lock_keys SET key_expiration = UNIX_TIMESTAMP(NOW()) + 300, key_token = 't2' WHERE key_id = 'h' AND (key_token = 't2' OR key_expiration <= UNIX_TIMESTAMP(NOW()))
b: DELETE FROM lock_keys WHERE key_expiration <= UNIX_TIMESTAMP(NOW())
a: SELECT 1 FROM lock_keys WHERE key_id = 'h' AND key_token = 't1' AND key_expiration > UNIX_TIMESTAMP(NOW())
a: DELETE FROM lock_keys WHERE key_id = 'h' AND key_token = 't1'

== symfony: sessions in PDO
on mysql mariadb mariadb_11_8
a: CREATE TABLE sessions (sess_id VARBINARY(128) NOT NULL PRIMARY KEY, sess_data BLOB NOT NULL, sess_lifetime INTEGER UNSIGNED NOT NULL, sess_time INTEGER UNSIGNED NOT NULL, INDEX sess_lifetime_idx (sess_lifetime)) COLLATE utf8mb4_bin, ENGINE = InnoDB
a: SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED
a: BEGIN
a: SELECT sess_data, sess_lifetime FROM sessions WHERE sess_id = 's1' FOR UPDATE
a: INSERT INTO sessions (sess_id, sess_data, sess_lifetime, sess_time) VALUES ('s1', '', 100, 1)
b: INSERT INTO sessions (sess_id, sess_data, sess_lifetime, sess_time) VALUES ('s1', 'x', 100, 1) ON DUPLICATE KEY UPDATE sess_data = VALUES(sess_data), sess_lifetime = VALUES(sess_lifetime), sess_time = VALUES(sess_time)
a: COMMIT
b: SELECT * FROM sessions
b: SELECT GET_LOCK('s1', 50)
a: SELECT GET_LOCK('s1', 0)
b: DO RELEASE_LOCK('s1')
a: DELETE FROM sessions WHERE sess_lifetime < 50

== nextcloud: file locks
on mysql mariadb mariadb_11_8
a: CREATE TABLE oc_file_locks (id BIGINT UNSIGNED AUTO_INCREMENT NOT NULL, `lock` INT DEFAULT 0 NOT NULL, `key` VARCHAR(64) NOT NULL, ttl INT DEFAULT -1 NOT NULL, UNIQUE INDEX lock_key_index (`key`), INDEX lock_ttl_index (ttl), PRIMARY KEY(id)) DEFAULT CHARACTER SET utf8mb4 COLLATE `utf8mb4_bin` ENGINE = InnoDB ROW_FORMAT = dynamic
a: SET TRANSACTION ISOLATION LEVEL READ COMMITTED
a: INSERT INTO `oc_file_locks` (`key`,`lock`,`ttl`) SELECT 'f1',1,1700000000 FROM `oc_file_locks` WHERE `key` = 'f1' HAVING COUNT(*) = 0
b: INSERT INTO `oc_file_locks` (`key`,`lock`,`ttl`) SELECT 'f1',1,1700000000 FROM `oc_file_locks` WHERE `key` = 'f1' HAVING COUNT(*) = 0
b: UPDATE `oc_file_locks` SET `lock` = `lock` + 1, `ttl` = 1700000009 WHERE `key` = 'f1' AND `lock` >= 0
a: UPDATE `oc_file_locks` SET `lock` = -1 WHERE `key` = 'f1' AND `lock` = 0
a: UPDATE `oc_file_locks` SET `lock` = CASE WHEN `lock` > 0 THEN `lock` - 1 ELSE 0 END WHERE `key` IN ('f1', 'f2')
a: SELECT `lock` FROM `oc_file_locks` WHERE `key` = 'f1'
a: DELETE FROM `oc_file_locks` WHERE `ttl` < 1700000000 AND `lock` = 0
a: CREATE TABLE oc_jobs (id BIGINT UNSIGNED AUTO_INCREMENT NOT NULL, class VARCHAR(255) DEFAULT '' NOT NULL, argument VARCHAR(4000) DEFAULT '' NOT NULL, last_run INT DEFAULT 0, last_checked INT DEFAULT 0, reserved_at INT DEFAULT 0, PRIMARY KEY(id), INDEX job_class_index (class), INDEX job_lastcheck_reserved (last_checked, reserved_at))
a: INSERT INTO oc_jobs (class, argument) VALUES ('A', 'null'), ('B', 'null')
a: SELECT * FROM `oc_jobs` WHERE (`reserved_at` <= 1699956800) AND (`last_checked` <= 1700000000) ORDER BY `last_checked` ASC LIMIT 1
a: UPDATE `oc_jobs` SET `reserved_at` = 1700000000, `last_checked` = 1700000000 WHERE (`id` = 1) AND (`reserved_at` = 0) AND (`last_checked` = 0)
b: UPDATE `oc_jobs` SET `reserved_at` = 1700000000, `last_checked` = 1700000000 WHERE (`id` = 1) AND (`reserved_at` = 0) AND (`last_checked` = 0)

== joomla: scheduler
on mysql mariadb mariadb_11_8
a: CREATE TABLE IF NOT EXISTS `j_scheduler_tasks` (`id` int unsigned NOT NULL AUTO_INCREMENT, `title` varchar(255) NOT NULL DEFAULT '', `type` varchar(128) NOT NULL COMMENT 'unique identifier', `state` tinyint NOT NULL DEFAULT 0, `last_exit_code` int NOT NULL DEFAULT 0, `last_execution` datetime COMMENT 'Timestamp of last run', `next_execution` datetime COMMENT 'Timestamp of next (planned) run', `times_executed` int DEFAULT 0, `times_failed` int DEFAULT 0, `locked` datetime, `priority` smallint NOT NULL DEFAULT 0, `params` text NOT NULL, PRIMARY KEY (id), KEY `idx_type` (`type`), KEY `idx_state` (`state`), KEY `idx_locked` (`locked`)) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 DEFAULT COLLATE=utf8mb4_unicode_ci
a: INSERT INTO j_scheduler_tasks (title, type, state, next_execution, params) VALUES ('t', 'x', 1, '2024-01-01 00:00:00', '{}'), ('u', 'x', 1, '2024-01-01 00:00:00', '{}')
a: LOCK TABLES `j_scheduler_tasks` WRITE
b: SELECT COUNT(id) FROM j_scheduler_tasks WHERE locked IS NOT NULL
a: SELECT COUNT(id) FROM `j_scheduler_tasks` WHERE `locked` IS NOT NULL
a: UPDATE `j_scheduler_tasks` SET `locked` = '2024-01-01 00:00:01' WHERE `locked` IS NULL AND `id` = 1
a: UNLOCK TABLES
a: UPDATE `j_scheduler_tasks` AS t1 SET t1.locked = '2024-01-01 00:00:01' WHERE t1.id IN (SELECT id FROM (SELECT id FROM j_scheduler_tasks WHERE state = 1 AND locked IS NULL ORDER BY priority DESC, id ASC LIMIT 1) AS t2)
a: SELECT id, locked FROM j_scheduler_tasks

== matomo, typo3, moodle: named locks in MySQL
on mysql mariadb mariadb_11_8
a: SELECT GET_LOCK('matomo.archive', 1)
b: SELECT GET_LOCK('matomo.archive', 0)
b: SELECT IS_FREE_LOCK('matomo.archive') AS free, IS_USED_LOCK('nobody') AS used
a: SELECT RELEASE_LOCK('matomo.archive')
a: SELECT RELEASE_LOCK('matomo.archive')
b: SELECT RELEASE_ALL_LOCKS()
