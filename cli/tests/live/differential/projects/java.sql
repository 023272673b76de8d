# Schedulers, queues and locks of programs written in Java, Kotlin and C#.

== quartz: triggers and locks
on mysql mariadb mariadb_11_8
a: CREATE TABLE QRTZ_JOB_DETAILS(SCHED_NAME VARCHAR(120) NOT NULL, JOB_NAME VARCHAR(190) NOT NULL, JOB_GROUP VARCHAR(190) NOT NULL, JOB_CLASS_NAME VARCHAR(250) NOT NULL, IS_DURABLE VARCHAR(1) NOT NULL, JOB_DATA BLOB NULL, PRIMARY KEY (SCHED_NAME,JOB_NAME,JOB_GROUP)) ENGINE=InnoDB
a: CREATE TABLE QRTZ_TRIGGERS (SCHED_NAME VARCHAR(120) NOT NULL, TRIGGER_NAME VARCHAR(190) NOT NULL, TRIGGER_GROUP VARCHAR(190) NOT NULL, JOB_NAME VARCHAR(190) NOT NULL, JOB_GROUP VARCHAR(190) NOT NULL, NEXT_FIRE_TIME BIGINT(13) NULL, PRIORITY INTEGER NULL, TRIGGER_STATE VARCHAR(16) NOT NULL, MISFIRE_INSTR SMALLINT(2) NULL, PRIMARY KEY (SCHED_NAME,TRIGGER_NAME,TRIGGER_GROUP), FOREIGN KEY (SCHED_NAME,JOB_NAME,JOB_GROUP) REFERENCES QRTZ_JOB_DETAILS(SCHED_NAME,JOB_NAME,JOB_GROUP)) ENGINE=InnoDB
a: CREATE TABLE QRTZ_LOCKS (SCHED_NAME VARCHAR(120) NOT NULL, LOCK_NAME VARCHAR(40) NOT NULL, PRIMARY KEY (SCHED_NAME,LOCK_NAME)) ENGINE=InnoDB
a: CREATE TABLE QRTZ_FIRED_TRIGGERS (SCHED_NAME VARCHAR(120) NOT NULL, ENTRY_ID VARCHAR(95) NOT NULL, TRIGGER_NAME VARCHAR(190) NOT NULL, INSTANCE_NAME VARCHAR(190) NOT NULL, FIRED_TIME BIGINT(13) NOT NULL, STATE VARCHAR(16) NOT NULL, PRIMARY KEY (SCHED_NAME,ENTRY_ID)) ENGINE=InnoDB
a: CREATE INDEX IDX_QRTZ_T_NFT_ST ON QRTZ_TRIGGERS(SCHED_NAME,TRIGGER_STATE,NEXT_FIRE_TIME)
a: INSERT INTO QRTZ_JOB_DETAILS VALUES ('S', 'j', 'g', 'C', '1', NULL)
a: INSERT INTO QRTZ_TRIGGERS VALUES ('S', 't1', 'g', 'j', 'g', 1000, 5, 'WAITING', 0), ('S', 't2', 'g', 'j', 'g', 1000, 5, 'WAITING', 0)
a: set autocommit=0
b: set autocommit=0
a: SELECT * FROM QRTZ_LOCKS WHERE SCHED_NAME = 'S' AND LOCK_NAME = 'TRIGGER_ACCESS' FOR UPDATE
b: SELECT * FROM QRTZ_LOCKS WHERE SCHED_NAME = 'S' AND LOCK_NAME = 'TRIGGER_ACCESS' FOR UPDATE
a: INSERT INTO QRTZ_LOCKS(SCHED_NAME, LOCK_NAME) VALUES ('S', 'TRIGGER_ACCESS')
b: INSERT INTO QRTZ_LOCKS(SCHED_NAME, LOCK_NAME) VALUES ('S', 'TRIGGER_ACCESS')
b: rollback
a: SELECT TRIGGER_NAME, TRIGGER_GROUP, NEXT_FIRE_TIME, PRIORITY FROM QRTZ_TRIGGERS WHERE SCHED_NAME = 'S' AND TRIGGER_STATE = 'WAITING' AND NEXT_FIRE_TIME <= 2000 AND (MISFIRE_INSTR = -1 OR (MISFIRE_INSTR != -1 AND NEXT_FIRE_TIME >= 500)) ORDER BY NEXT_FIRE_TIME ASC, PRIORITY DESC
a: UPDATE QRTZ_TRIGGERS SET TRIGGER_STATE = 'ACQUIRED' WHERE SCHED_NAME = 'S' AND TRIGGER_NAME = 't1' AND TRIGGER_GROUP = 'g' AND TRIGGER_STATE = 'WAITING'
a: INSERT INTO QRTZ_FIRED_TRIGGERS VALUES ('S', 'e1', 't1', 'i1', 1, 'ACQUIRED')
a: commit
b: SELECT * FROM QRTZ_LOCKS WHERE SCHED_NAME = 'S' AND LOCK_NAME = 'TRIGGER_ACCESS' FOR UPDATE
a: SELECT * FROM QRTZ_LOCKS WHERE SCHED_NAME = 'S' AND LOCK_NAME = 'TRIGGER_ACCESS' FOR UPDATE
b: SELECT TRIGGER_STATE FROM QRTZ_TRIGGERS WHERE SCHED_NAME = 'S' AND TRIGGER_NAME = 't1' AND TRIGGER_GROUP = 'g'
b: SELECT COUNT(TRIGGER_NAME) FROM QRTZ_TRIGGERS WHERE SCHED_NAME = 'S' AND NOT (MISFIRE_INSTR = -1) AND NEXT_FIRE_TIME < 500 AND TRIGGER_STATE = 'WAITING'
b: commit
a: UPDATE QRTZ_LOCKS SET LOCK_NAME = LOCK_NAME WHERE SCHED_NAME = 'S' AND LOCK_NAME = 'STATE_ACCESS'
a: DELETE FROM QRTZ_FIRED_TRIGGERS WHERE SCHED_NAME = 'S' AND ENTRY_ID = 'e1'
a: commit

== shedlock: lock provider with the server's time
on mysql mariadb mariadb_11_8
a: CREATE TABLE shedlock(name VARCHAR(64) NOT NULL, lock_until TIMESTAMP(3) NOT NULL, locked_at TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3), locked_by VARCHAR(255) NOT NULL, PRIMARY KEY (name))
a: INSERT IGNORE INTO shedlock(name, lock_until, locked_at, locked_by) VALUES('job', TIMESTAMPADD(MICROSECOND, 60000000, UTC_TIMESTAMP(3)), UTC_TIMESTAMP(3), 'h1')
b: INSERT IGNORE INTO shedlock(name, lock_until, locked_at, locked_by) VALUES('job', TIMESTAMPADD(MICROSECOND, 60000000, UTC_TIMESTAMP(3)), UTC_TIMESTAMP(3), 'h2')
b: UPDATE shedlock SET lock_until = TIMESTAMPADD(MICROSECOND, 60000000, UTC_TIMESTAMP(3)), locked_at = UTC_TIMESTAMP(3), locked_by = 'h2' WHERE name = 'job' AND lock_until <= UTC_TIMESTAMP(3)
a: UPDATE shedlock SET lock_until = IF (TIMESTAMPADD(MICROSECOND, 5000000, locked_at) > UTC_TIMESTAMP(3) , TIMESTAMPADD(MICROSECOND, 5000000, locked_at), UTC_TIMESTAMP(3)) WHERE name = 'job' AND locked_by = 'h1'
b: SELECT name, locked_by, TIMESTAMPDIFF(SECOND, locked_at, lock_until) FROM shedlock

== shedlock: plain
on mysql mariadb mariadb_11_8
a: CREATE TABLE shedlock(name VARCHAR(64) NOT NULL, lock_until TIMESTAMP(3) NOT NULL, locked_at TIMESTAMP(3) NOT NULL, locked_by VARCHAR(255) NOT NULL, PRIMARY KEY (name))
a: BEGIN
b: BEGIN
a: INSERT INTO shedlock(name, lock_until, locked_at, locked_by) VALUES('job', '2024-01-01 00:00:10', '2024-01-01 00:00:00', 'h1')
b: INSERT INTO shedlock(name, lock_until, locked_at, locked_by) VALUES('job', '2024-01-01 00:00:10', '2024-01-01 00:00:00', 'h2')
a: COMMIT
b: UPDATE shedlock SET lock_until = '2024-01-01 00:00:21', locked_at = '2024-01-01 00:00:11', locked_by = 'h2' WHERE name = 'job' AND lock_until <= '2024-01-01 00:00:11'
b: COMMIT
a: SELECT * FROM shedlock

== db-scheduler
on mysql mariadb mariadb_11_8
a: create table scheduled_tasks (task_name varchar(100) not null, task_instance varchar(100) not null, task_data blob, execution_time timestamp(6) not null, picked BOOLEAN not null, picked_by varchar(50), last_success timestamp(6) null, last_failure timestamp(6) null, consecutive_failures INT, last_heartbeat timestamp(6) null, version BIGINT not null, priority SMALLINT, PRIMARY KEY (task_name, task_instance), INDEX execution_time_idx (execution_time), INDEX last_heartbeat_idx (last_heartbeat))
a: insert into scheduled_tasks(task_name, task_instance, task_data, execution_time, picked, version) values('t', '1', null, '2024-01-01 00:00:00', false, 1)
b: insert into scheduled_tasks(task_name, task_instance, task_data, execution_time, picked, version) values('t', '1', null, '2024-01-01 00:00:00', false, 1)
a: insert into scheduled_tasks(task_name, task_instance, task_data, execution_time, picked, version) values('t', '2', null, '2024-01-01 00:00:00', false, 1)
a: select * from scheduled_tasks where picked = false and execution_time <= '2024-01-01 00:00:01' order by execution_time asc LIMIT 2
a: update scheduled_tasks set picked = true, picked_by = 'n1', last_heartbeat = '2024-01-01 00:00:01.5', version = version + 1 where picked = false and task_name = 't' and task_instance = '1' and version = 1
b: update scheduled_tasks set picked = true, picked_by = 'n2', last_heartbeat = '2024-01-01 00:00:01.5', version = version + 1 where picked = false and task_name = 't' and task_instance = '1' and version = 1
a: begin
a: select * from scheduled_tasks where picked = false and execution_time <= '2024-01-01 00:00:01' order by execution_time asc LIMIT 1 FOR UPDATE SKIP LOCKED
b: select task_instance from scheduled_tasks where picked = false and execution_time <= '2024-01-01 00:00:01' order by execution_time asc LIMIT 1 FOR UPDATE SKIP LOCKED
a: update scheduled_tasks set picked = 1, picked_by = 'n1', last_heartbeat = '2024-01-01 00:00:02', version = 2 where task_name = 't' and task_instance = '2' and version = 1
a: commit
a: select * from scheduled_tasks where picked = true and last_heartbeat <= '2024-01-01 00:00:01.6' order by last_heartbeat asc
a: delete from scheduled_tasks where task_name = 't' and task_instance = '1' and version = 2

== jobrunr
on mysql mariadb mariadb_11_8
a: CREATE TABLE jobrunr_jobs (id NCHAR(36) PRIMARY KEY, version int NOT NULL, jobAsJson MEDIUMTEXT NOT NULL, jobSignature VARCHAR(512) NOT NULL, state VARCHAR(36) NOT NULL, createdAt TIMESTAMP(6) NOT NULL, updatedAt TIMESTAMP(6) NOT NULL, scheduledAt TIMESTAMP(6))
a: CREATE INDEX jobrunr_state_idx ON jobrunr_jobs (state)
a: CREATE INDEX jobrunr_job_scheduled_at_idx ON jobrunr_jobs (scheduledAt)
a: insert into jobrunr_jobs values ('a1', 1, '{}', 's', 'ENQUEUED', '2024-01-01 00:00:00.000001', '2024-01-01 00:00:00.000001', null), ('a2', 1, '{}', 's', 'ENQUEUED', '2024-01-01 00:00:00.000002', '2024-01-01 00:00:00.000002', null)
a: select jobAsJson from jobrunr_jobs where state = 'ENQUEUED' ORDER BY updatedAt ASC LIMIT 5 OFFSET 0
a: update jobrunr_jobs SET version = 2, jobAsJson = '{"s":1}', state = 'PROCESSING', updatedAt = '2024-01-01 00:00:01' WHERE id = 'a1' and version = 1
b: update jobrunr_jobs SET version = 2, jobAsJson = '{"s":2}', state = 'PROCESSING', updatedAt = '2024-01-01 00:00:01' WHERE id = 'a1' and version = 1
a: CREATE VIEW jobrunr_jobs_stats AS SELECT COUNT(*) AS total, (SELECT COUNT(*) FROM jobrunr_jobs jobs WHERE jobs.state = 'ENQUEUED') AS enqueued, (SELECT COUNT(*) FROM jobrunr_jobs jobs WHERE jobs.state = 'PROCESSING') AS processing FROM jobrunr_jobs j
a: select * from jobrunr_jobs_stats
a: select state, count(*) as n from jobrunr_jobs group by state order by state
a: SELECT jobAsJson FROM jobrunr_jobs WHERE state = 'ENQUEUED' ORDER BY updatedAt LIMIT 1 FOR UPDATE SKIP LOCKED

== flyway and liquibase: locks of migrations
on mysql mariadb mariadb_11_8
a: SELECT GET_LOCK('Flyway--1289346756', 10)
b: SELECT GET_LOCK('Flyway--1289346756', 0)
a: SELECT RELEASE_LOCK('Flyway--1289346756')
a: CREATE TABLE `flyway_schema_history` (`installed_rank` INT NOT NULL, `version` VARCHAR(50), `description` VARCHAR(200) NOT NULL, `type` VARCHAR(20) NOT NULL, `script` VARCHAR(1000) NOT NULL, `checksum` INT, `installed_by` VARCHAR(100) NOT NULL, `installed_on` TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, `execution_time` INT NOT NULL, `success` BOOL NOT NULL, CONSTRAINT `flyway_schema_history_pk` PRIMARY KEY (`installed_rank`)) ENGINE=InnoDB
a: CREATE INDEX `flyway_schema_history_s_idx` ON `flyway_schema_history` (`success`)
a: INSERT INTO `flyway_schema_history` (`installed_rank`, `version`, `description`, `type`, `script`, `checksum`, `installed_by`, `execution_time`, `success`) VALUES (1, '1', 'init', 'SQL', 'V1.sql', 12, 'root', 5, 1)
a: SELECT `installed_rank`,`version`,`description`,`type`,`script`,`checksum`,`installed_by`,`execution_time`,`success` FROM `flyway_schema_history` WHERE `installed_rank` > 0 ORDER BY `installed_rank`
a: CREATE TABLE DATABASECHANGELOGLOCK (ID INT NOT NULL, `LOCKED` BIT(1) NOT NULL, LOCKGRANTED datetime NULL, LOCKEDBY VARCHAR(255) NULL, CONSTRAINT PK_DATABASECHANGELOGLOCK PRIMARY KEY (ID))
a: DELETE FROM DATABASECHANGELOGLOCK
a: INSERT INTO DATABASECHANGELOGLOCK (ID, `LOCKED`) VALUES (1, 0)
a: SELECT `LOCKED` FROM DATABASECHANGELOGLOCK WHERE ID=1
a: UPDATE DATABASECHANGELOGLOCK SET `LOCKED` = 1, LOCKEDBY = 'h1', LOCKGRANTED = '2024-01-01 00:00:00' WHERE ID = 1 AND `LOCKED` = 0
b: UPDATE DATABASECHANGELOGLOCK SET `LOCKED` = 1, LOCKEDBY = 'h2', LOCKGRANTED = '2024-01-01 00:00:00' WHERE ID = 1 AND `LOCKED` = 0
b: SELECT ID,`LOCKED`,LOCKGRANTED,LOCKEDBY FROM DATABASECHANGELOGLOCK
a: UPDATE DATABASECHANGELOGLOCK SET `LOCKED` = 0, LOCKEDBY = NULL, LOCKGRANTED = NULL WHERE ID = 1
a: SELECT MAX(ORDEREXECUTED) FROM DATABASECHANGELOG

== hangfire: mysql
on mysql mariadb mariadb_11_8
a: CREATE TABLE HangfireJob (`Id` int NOT NULL AUTO_INCREMENT, `StateId` int DEFAULT NULL, `StateName` nvarchar(20) DEFAULT NULL, `InvocationData` longtext NOT NULL, `Arguments` longtext NOT NULL, `CreatedAt` datetime(6) NOT NULL, `ExpireAt` datetime(6) DEFAULT NULL, PRIMARY KEY (`Id`), KEY `IX_HangfireJob_StateName` (`StateName`)) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4
a: CREATE TABLE HangfireJobQueue (`Id` int NOT NULL AUTO_INCREMENT, `JobId` int NOT NULL, `Queue` nvarchar(50) NOT NULL, `FetchedAt` datetime(6) DEFAULT NULL, `FetchToken` nvarchar(36) DEFAULT NULL, PRIMARY KEY (`Id`), INDEX `IX_HangfireJobQueue_QueueAndFetchedAt` (`Queue`,`FetchedAt`)) ENGINE=InnoDB
a: CREATE TABLE HangfireDistributedLock (`Resource` nvarchar(100) NOT NULL, `CreatedAt` datetime(6) NOT NULL) ENGINE=InnoDB
a: insert into HangfireJob (InvocationData, Arguments, CreatedAt, ExpireAt) values ('{}', '[]', '2024-01-01 00:00:00', null)
a: select last_insert_id()
a: insert into HangfireJobQueue (JobId, Queue) values (1, 'default'), (1, 'default')
a: update HangfireJobQueue set FetchedAt = UTC_TIMESTAMP(), FetchToken = 'tok1' where (FetchedAt is null or FetchedAt < DATE_ADD(UTC_TIMESTAMP(), INTERVAL -1800 SECOND)) and Queue in ('default') LIMIT 1
b: update HangfireJobQueue set FetchedAt = UTC_TIMESTAMP(), FetchToken = 'tok2' where (FetchedAt is null or FetchedAt < DATE_ADD(UTC_TIMESTAMP(), INTERVAL -1800 SECOND)) and Queue in ('default') LIMIT 1
a: select Id, JobId, Queue from HangfireJobQueue where FetchToken = 'tok1'
a: INSERT INTO HangfireDistributedLock (Resource, CreatedAt) SELECT 'res', '2024-01-01 00:00:00' FROM DUAL WHERE NOT EXISTS (SELECT * FROM HangfireDistributedLock WHERE Resource = 'res' AND CreatedAt > '2023-12-31 23:00:00')
b: INSERT INTO HangfireDistributedLock (Resource, CreatedAt) SELECT 'res', '2024-01-01 00:00:00' FROM DUAL WHERE NOT EXISTS (SELECT * FROM HangfireDistributedLock WHERE Resource = 'res' AND CreatedAt > '2023-12-31 23:00:00')
a: delete from HangfireDistributedLock where Resource = 'res'
a: CREATE TABLE HangfireCounter (`Id` int NOT NULL AUTO_INCREMENT PRIMARY KEY, `Key` nvarchar(100) NOT NULL, `Value` int NOT NULL, `ExpireAt` datetime DEFAULT NULL, KEY `IX_Key` (`Key`))
a: CREATE TABLE HangfireAggregatedCounter (`Id` int NOT NULL AUTO_INCREMENT PRIMARY KEY, `Key` nvarchar(100) NOT NULL, `Value` int NOT NULL, `ExpireAt` datetime DEFAULT NULL, UNIQUE KEY `IX_Key` (`Key`))
a: insert into HangfireCounter (`Key`, `Value`) values ('stats', 1), ('stats', 1), ('other', -1)
a: INSERT INTO HangfireAggregatedCounter (`Key`, Value, ExpireAt) SELECT `Key`, SUM(Value) as Value, MAX(ExpireAt) AS ExpireAt FROM (SELECT `Key`, Value, ExpireAt FROM HangfireCounter LIMIT 1000) tmp GROUP BY `Key` ON DUPLICATE KEY UPDATE Value = HangfireAggregatedCounter.Value + VALUES(Value), ExpireAt = GREATEST(HangfireAggregatedCounter.ExpireAt, VALUES(ExpireAt))
a: DELETE FROM HangfireCounter LIMIT 1000
a: select `Key`, Value from HangfireAggregatedCounter order by `Key`

== spring: jdbc locks, batch sequences, session
on mysql mariadb mariadb_11_8
a: CREATE TABLE INT_LOCK (LOCK_KEY CHAR(36) NOT NULL, REGION VARCHAR(100) NOT NULL, CLIENT_ID CHAR(36), CREATED_DATE DATETIME(6) NOT NULL, constraint INT_LOCK_PK primary key (LOCK_KEY, REGION)) ENGINE=InnoDB
a: SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED
b: SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED
a: BEGIN
a: UPDATE INT_LOCK SET CLIENT_ID='c1', CREATED_DATE='2024-01-01 00:00:00' WHERE REGION='DEFAULT' AND LOCK_KEY='k' AND (CLIENT_ID='c1' OR CREATED_DATE<'2023-12-31 23:59:50')
b: BEGIN
b: UPDATE INT_LOCK SET CLIENT_ID='c2', CREATED_DATE='2024-01-01 00:00:00' WHERE REGION='DEFAULT' AND LOCK_KEY='k' AND (CLIENT_ID='c2' OR CREATED_DATE<'2023-12-31 23:59:50')
a: INSERT INTO INT_LOCK (REGION, LOCK_KEY, CLIENT_ID, CREATED_DATE) VALUES ('DEFAULT', 'k', 'c1', '2024-01-01 00:00:00')
b: INSERT INTO INT_LOCK (REGION, LOCK_KEY, CLIENT_ID, CREATED_DATE) VALUES ('DEFAULT', 'k', 'c2', '2024-01-01 00:00:00')
a: COMMIT
b: ROLLBACK
a: SELECT COUNT(REGION) FROM INT_LOCK WHERE REGION='DEFAULT' AND LOCK_KEY='k' AND CLIENT_ID='c1' AND CREATED_DATE>='2023-12-31 23:59:50'
a: CREATE TABLE BATCH_JOB_SEQ (ID BIGINT NOT NULL, UNIQUE_KEY CHAR(1) NOT NULL, constraint UNIQUE_KEY_UN unique (UNIQUE_KEY)) ENGINE=InnoDB
a: INSERT INTO BATCH_JOB_SEQ (ID, UNIQUE_KEY) select * from (select 0 as ID, '0' as UNIQUE_KEY) as tmp where not exists(select * from BATCH_JOB_SEQ)
a: update BATCH_JOB_SEQ set ID = last_insert_id(ID + 1) limit 1
a: select last_insert_id()
b: update BATCH_JOB_SEQ set ID = last_insert_id(ID + 1) limit 1
b: select last_insert_id()

== hibernate: table generator and pessimistic locks
on mysql mariadb mariadb_11_8
a: create table hibernate_sequence (next_val bigint) engine=InnoDB
a: insert into hibernate_sequence values ( 1 )
a: begin
a: select next_val as id_val from hibernate_sequence for update
b: select next_val as id_val from hibernate_sequence for update
a: update hibernate_sequence set next_val= 2 where next_val=1
a: commit
b: select @@session.transaction_isolation, @@autocommit
a: create table `account` (id bigint not null auto_increment, balance decimal(38,2), version integer not null, status enum ('ACTIVE','CLOSED'), active bit not null, primary key (id)) engine=InnoDB
a: insert into `account` (balance,status,version,active) values (10.50,'ACTIVE',0,1)
a: select a1_0.id,a1_0.balance,a1_0.status,a1_0.active,a1_0.version from `account` a1_0 where a1_0.id=1 for update
a: update `account` set balance=12.25,status='CLOSED',version=1 where id=1 and version=0
a: select * from `account` where status = 'CLOSED' or status = 2 order by status

== xwiki, openmrs, nacos: statements of claims
on mysql mariadb mariadb_11_8
a: CREATE TABLE `config_info` (`id` bigint(20) NOT NULL AUTO_INCREMENT COMMENT 'id', `data_id` varchar(255) NOT NULL COMMENT 'data_id', `group_id` varchar(128) DEFAULT NULL, `content` longtext NOT NULL, `md5` varchar(32) DEFAULT NULL, `gmt_modified` datetime NOT NULL DEFAULT CURRENT_TIMESTAMP, `tenant_id` varchar(128) DEFAULT '', PRIMARY KEY (`id`), UNIQUE KEY `uk_configinfo_datagrouptenant` (`data_id`,`group_id`,`tenant_id`)) ENGINE=InnoDB DEFAULT CHARSET=utf8 COLLATE=utf8_bin COMMENT='config_info'
a: INSERT INTO config_info(data_id,group_id,tenant_id,content,md5) VALUES('d','g','','x','1')
b: INSERT INTO config_info(data_id,group_id,tenant_id,content,md5) VALUES('d','g','','x','1')
b: UPDATE config_info SET content='y', md5='2', gmt_modified=NOW() WHERE data_id='d' AND group_id='g' AND tenant_id='' AND (md5='1' OR md5 IS NULL OR md5='')
b: SELECT id,data_id,group_id FROM config_info WHERE data_id LIKE '%d%' AND tenant_id='' ORDER BY id LIMIT 0,10
