-- `drain`, `audit` and `late` have bodies that are not modeled. Nothing on the table `job` uses them.
CREATE TABLE job (id int PRIMARY KEY);
INSERT INTO job VALUES (1);
CREATE FUNCTION claim(n int) RETURNS int LANGUAGE sql AS 'SELECT id FROM job WHERE id = n';
CREATE FUNCTION drain(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'DECLARE c refcursor; BEGIN RETURN n; END';
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'DECLARE c refcursor; BEGIN RETURN NEW; END';

-- Unused objects, some with the name of a function that is used.
CREATE FUNCTION claim(n int, m int) RETURNS int LANGUAGE plpgsql AS 'DECLARE c refcursor; BEGIN RETURN n; END';
CREATE FUNCTION claim() RETURNS int LANGUAGE sql SET session_replication_role = replica AS 'SELECT 1';
CREATE SCHEMA other;
CREATE FUNCTION other.claim(VARIADIC n int[]) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE TYPE pair AS (a int, b int);
CREATE TABLE typed OF pair;
CREATE TYPE mood AS ENUM ('good');
CREATE FUNCTION score(mood) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE CAST (mood AS int) WITH FUNCTION score(mood);
SET check_function_bodies = false;
CREATE FUNCTION invalid() RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE '%'; END $$;
RESET check_function_bodies;

-- A later migration replaces a body that is not modeled.
CREATE FUNCTION repaired() RETURNS int LANGUAGE plpgsql AS 'DECLARE c refcursor; BEGIN RETURN 1; END';
CREATE OR REPLACE FUNCTION repaired() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 2; END';

CREATE TABLE by_trigger (n int);
CREATE TRIGGER audit BEFORE INSERT ON by_trigger FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TABLE by_commit (n int);
CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON by_commit INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TABLE by_default (n int DEFAULT drain(1));
CREATE TABLE by_check (n int CHECK (drain(n) > 0));
INSERT INTO by_check VALUES (1);
CREATE TABLE by_policy (n int);
ALTER TABLE by_policy ENABLE ROW LEVEL SECURITY;
ALTER TABLE by_policy FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON by_policy USING (drain(n) > 0);
CREATE VIEW by_view AS SELECT drain(1);
CREATE FUNCTION try(command text) RETURNS bool LANGUAGE plpgsql AS
  'BEGIN EXECUTE command; RETURN true; EXCEPTION WHEN OTHERS THEN RETURN false; END';

-- These objects are created while `late` is still modeled.
CREATE FUNCTION late(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT n';
CREATE TABLE late_default (n int DEFAULT late(1));
CREATE TABLE late_check (n int CHECK (late(n) > 0));
CREATE TABLE late_generated (n int, m int GENERATED ALWAYS AS (late(n)) STORED);
CREATE VIEW late_view AS SELECT late(1);
CREATE FUNCTION late_call() RETURNS int LANGUAGE sql AS 'SELECT late(1)';
CREATE FUNCTION late_argument(n int DEFAULT late(1)) RETURNS int LANGUAGE sql AS 'SELECT n';
CREATE OR REPLACE FUNCTION late(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
  'DECLARE c refcursor; BEGIN RETURN n; END';

-- The privileges of an ordinary owner are not modeled.
CREATE ROLE reader;
ALTER ROLE reader CREATEDB;
CREATE VIEW owned_view AS SELECT id FROM job;
CREATE VIEW outer_view AS SELECT id FROM owned_view;
ALTER VIEW owned_view OWNER TO reader;
CREATE FUNCTION owned() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT 1';
ALTER FUNCTION owned() OWNER TO reader;
CREATE OR REPLACE FUNCTION owned() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT id FROM job';
