-- Functions, operators and casts that are not modeled, beside modeled ones of the same names.
CREATE TABLE job (id int PRIMARY KEY, queue varchar, token uuid);
INSERT INTO job VALUES (1, 'mail', NULL);
CREATE FUNCTION claim(n int) RETURNS SETOF job LANGUAGE sql AS 'SELECT * FROM job WHERE id = n';
CREATE FUNCTION claim(flag bool) RETURNS int LANGUAGE sql AS 'SELECT 7';
CREATE OR REPLACE FUNCTION claim(VARIADIC n int[]) RETURNS int LANGUAGE sql AS 'SELECT 2';
CREATE FUNCTION claim(n INOUT double precision, OUT m int) LANGUAGE sql AS 'SELECT n, 3';
CREATE FUNCTION claim(INOUT date, numeric(4, 2) DEFAULT greatest(1, 2)) LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION claim(INOUT uuid) LANGUAGE sql AS 'SELECT $1';
DROP FUNCTION claim(uuid);

CREATE TYPE span AS RANGE (subtype = float8);
CREATE FUNCTION same(span, span) RETURNS bool LANGUAGE sql AS 'SELECT true';
CREATE OPERATOR = (FUNCTION = same, LEFTARG = span, RIGHTARG = span);
CREATE FUNCTION same(int, text) RETURNS bool LANGUAGE sql AS 'SELECT true';
CREATE OPERATOR public.= (RIGHTARG = text, LEFTARG = int, FUNCTION = same);
CREATE FUNCTION same(varchar, varchar) RETURNS bool LANGUAGE sql AS 'SELECT true';
CREATE OPERATOR <> (FUNCTION = same, LEFTARG = varchar, RIGHTARG = varchar);

CREATE TYPE mood AS ENUM ('good');
CREATE TABLE diary (day int, mood mood);
INSERT INTO diary VALUES (1, 'good');
CREATE FUNCTION parse(text) RETURNS mood LANGUAGE sql AS $$ SELECT 'good'::mood $$;
CREATE FUNCTION returned(word text) RETURNS mood LANGUAGE plpgsql AS 'BEGIN RETURN word; END';
CREATE FUNCTION assigned(word text) RETURNS int LANGUAGE plpgsql AS 'DECLARE m mood := word; BEGIN RETURN 1; END';
CREATE FUNCTION rate(int, mood) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION rate(bigint, varchar) RETURNS int LANGUAGE sql AS 'SELECT 2';
CREATE CAST (text AS mood) WITH FUNCTION parse(text) AS IMPLICIT;
CREATE TABLE pair (a int);
CREATE FUNCTION encoded(pair) RETURNS json LANGUAGE sql AS $$ SELECT '1'::json $$;
CREATE CAST (pair AS json) WITH FUNCTION encoded(pair);
ALTER TABLE pair RENAME TO couple;

CREATE DOMAIN amount AS int;
CREATE TABLE bill (total amount);
CREATE FUNCTION pay(int, int) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION pay(amount, VARIADIC int[]) RETURNS int LANGUAGE sql AS 'SELECT 2';
CREATE FUNCTION retry(bigint) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION retry(INOUT n job.id%TYPE) LANGUAGE sql AS 'SELECT 2';
DROP FUNCTION IF EXISTS retry(text);
