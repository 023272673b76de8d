CREATE EXTENSION citext;
CREATE EXTENSION hstore;
CREATE EXTENSION ltree;
CREATE EXTENSION cube;
CREATE EXTENSION vector;
CREATE EXTENSION postgis;
CREATE TABLE job (
    id int PRIMARY KEY,
    labels hstore NOT NULL DEFAULT 'bb=>1, c => NULL',
    path ltree DEFAULT 'a.b'::ltree,
    paths ltree[] DEFAULT '{a,b.c}',
    embedding vector(2) DEFAULT '[1.0, 1e6]',
    place geometry(Point, 4326) DEFAULT 'POINT(1 2)',
    bounds cube DEFAULT '(1, 2)'
);
CREATE INDEX ON job USING gin (labels);
CREATE INDEX ON job (path);
CREATE INDEX ON job (id, path);
CREATE INDEX ON job USING gist (paths);
CREATE INDEX ON job USING gist (place);
CREATE INDEX ON job USING hnsw (embedding vector_l2_ops) WITH (m = 8);
CREATE TABLE named (path ltree PRIMARY KEY, labels hstore);
CREATE UNIQUE INDEX ON named (labels);
INSERT INTO named VALUES ('a', 'a=>1, b=>2');
CREATE TABLE embedded (embedding vector UNIQUE);
CREATE TABLE indexed (bounds cube);
CREATE UNIQUE INDEX ON indexed (bounds);
CREATE FUNCTION take() RETURNS SETOF job LANGUAGE plpgsql AS
    'DECLARE taken job; BEGIN DELETE FROM job RETURNING * INTO taken; RETURN NEXT taken; END';
CREATE FUNCTION add(given hstore) RETURNS hstore LANGUAGE sql AS
    'INSERT INTO job VALUES (2, given) RETURNING labels';
INSERT INTO job VALUES (1);
