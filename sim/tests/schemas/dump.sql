--
-- PostgreSQL database dump
--

\restrict lDs1be43xS0u8Zc4tHglgRDoRbTBdTdn7XMKFLCmrDjO07RySdcPPsdM3427eP3

-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 18.6 (Debian 18.6-3)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET transaction_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: ddl_app; Type: DATABASE; Schema: -; Owner: postgres
--

CREATE DATABASE ddl_app WITH TEMPLATE = template0 ENCODING = 'UTF8' LOCALE_PROVIDER = libc LOCALE = 'C';


ALTER DATABASE ddl_app OWNER TO postgres;

\unrestrict lDs1be43xS0u8Zc4tHglgRDoRbTBdTdn7XMKFLCmrDjO07RySdcPPsdM3427eP3
\connect ddl_app
\restrict lDs1be43xS0u8Zc4tHglgRDoRbTBdTdn7XMKFLCmrDjO07RySdcPPsdM3427eP3

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET transaction_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: audit; Type: SCHEMA; Schema: -; Owner: postgres
--

CREATE SCHEMA audit;


ALTER SCHEMA audit OWNER TO postgres;

--
-- Name: SCHEMA audit; Type: COMMENT; Schema: -; Owner: postgres
--

COMMENT ON SCHEMA audit IS 'x';


--
-- Name: ci; Type: COLLATION; Schema: public; Owner: postgres
--

CREATE COLLATION public.ci (provider = icu, deterministic = false, locale = 'und-u-ks-level2');


ALTER COLLATION public.ci OWNER TO postgres;

--
-- Name: btree_gin; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS btree_gin WITH SCHEMA public;


--
-- Name: EXTENSION btree_gin; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION btree_gin IS 'support for indexing common datatypes in GIN';


--
-- Name: btree_gist; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS btree_gist WITH SCHEMA public;


--
-- Name: EXTENSION btree_gist; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION btree_gist IS 'support for indexing common datatypes in GiST';


--
-- Name: citext; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS citext WITH SCHEMA public;


--
-- Name: EXTENSION citext; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION citext IS 'data type for case-insensitive character strings';


--
-- Name: hstore; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS hstore WITH SCHEMA public;


--
-- Name: EXTENSION hstore; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION hstore IS 'data type for storing sets of (key, value) pairs';


--
-- Name: ltree; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS ltree WITH SCHEMA public;


--
-- Name: EXTENSION ltree; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION ltree IS 'data type for hierarchical tree-like structures';


--
-- Name: pg_trgm; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS pg_trgm WITH SCHEMA public;


--
-- Name: EXTENSION pg_trgm; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION pg_trgm IS 'text similarity measurement and index searching based on trigrams';


--
-- Name: pgcrypto; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS pgcrypto WITH SCHEMA public;


--
-- Name: EXTENSION pgcrypto; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION pgcrypto IS 'cryptographic functions';


--
-- Name: uuid-ossp; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS "uuid-ossp" WITH SCHEMA public;


--
-- Name: EXTENSION "uuid-ossp"; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION "uuid-ossp" IS 'generate universally unique identifiers (UUIDs)';


--
-- Name: Role; Type: TYPE; Schema: public; Owner: postgres
--

CREATE TYPE public."Role" AS ENUM (
    'USER',
    'ADMIN'
);


ALTER TYPE public."Role" OWNER TO postgres;

--
-- Name: cents; Type: DOMAIN; Schema: public; Owner: postgres
--

CREATE DOMAIN public.cents AS integer
	CONSTRAINT cents_check CHECK ((VALUE >= 0));


ALTER DOMAIN public.cents OWNER TO postgres;

--
-- Name: email; Type: DOMAIN; Schema: public; Owner: postgres
--

CREATE DOMAIN public.email AS text NOT NULL DEFAULT 'a@b'::text
	CONSTRAINT has_at CHECK ((VALUE ~~ '%@%'::text));


ALTER DOMAIN public.email OWNER TO postgres;

--
-- Name: floatrange; Type: TYPE; Schema: public; Owner: postgres
--

CREATE TYPE public.floatrange AS RANGE (
    subtype = double precision,
    multirange_type_name = public.floatmultirange
);


ALTER TYPE public.floatrange OWNER TO postgres;

--
-- Name: many(integer[]); Type: FUNCTION; Schema: public; Owner: postgres
--

CREATE FUNCTION public.many(VARIADIC a integer[]) RETURNS integer
    LANGUAGE sql
    AS $$SELECT a[1]$$;


ALTER FUNCTION public.many(VARIADIC a integer[]) OWNER TO postgres;

--
-- Name: note(); Type: FUNCTION; Schema: public; Owner: postgres
--

CREATE FUNCTION public.note() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $$ BEGIN INSERT INTO audit.log (what) VALUES (TG_OP); RETURN NULL; END $$;


ALTER FUNCTION public.note() OWNER TO postgres;

--
-- Name: p(integer); Type: PROCEDURE; Schema: public; Owner: postgres
--

CREATE PROCEDURE public.p(IN a integer)
    LANGUAGE plpgsql
    AS $$ BEGIN PERFORM 1; END $$;


ALTER PROCEDURE public.p(IN a integer) OWNER TO postgres;

--
-- Name: plus(integer, integer); Type: FUNCTION; Schema: public; Owner: postgres
--

CREATE FUNCTION public.plus(a integer, b integer) RETURNS integer
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN (a + b);


ALTER FUNCTION public.plus(a integer, b integer) OWNER TO postgres;

--
-- Name: FUNCTION plus(a integer, b integer); Type: COMMENT; Schema: public; Owner: postgres
--

COMMENT ON FUNCTION public.plus(a integer, b integer) IS 'd';


--
-- Name: total(integer); Type: FUNCTION; Schema: public; Owner: postgres
--

CREATE FUNCTION public.total(a integer) RETURNS bigint
    LANGUAGE sql STABLE
    AS $$SELECT sum(balance) FROM accounts WHERE id = a$$;


ALTER FUNCTION public.total(a integer) OWNER TO postgres;

--
-- Name: touch(); Type: FUNCTION; Schema: public; Owner: postgres
--

CREATE FUNCTION public.touch() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN NEW.n := NEW.n; RETURN NEW; END $$;


ALTER FUNCTION public.touch() OWNER TO postgres;

--
-- Name: two(); Type: FUNCTION; Schema: public; Owner: postgres
--

CREATE FUNCTION public.two() RETURNS integer
    LANGUAGE sql
    BEGIN ATOMIC
 SELECT 1;
 SELECT
         CASE
             WHEN true THEN 2
             ELSE NULL::integer
         END AS "case";
END;


ALTER FUNCTION public.two() OWNER TO postgres;

--
-- Name: mysum(integer); Type: AGGREGATE; Schema: public; Owner: postgres
--

CREATE AGGREGATE public.mysum(integer) (
    SFUNC = public.plus,
    STYPE = integer
);


ALTER AGGREGATE public.mysum(integer) OWNER TO postgres;

--
-- Name: ===; Type: OPERATOR; Schema: public; Owner: postgres
--

CREATE OPERATOR public.=== (
    FUNCTION = public.plus,
    LEFTARG = integer,
    RIGHTARG = integer
);


ALTER OPERATOR public.=== (integer, integer) OWNER TO postgres;

--
-- Name: simple2; Type: TEXT SEARCH CONFIGURATION; Schema: public; Owner: postgres
--

CREATE TEXT SEARCH CONFIGURATION public.simple2 (
    PARSER = pg_catalog."default" );

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR asciiword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR word WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR numword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR email WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR url WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR host WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR sfloat WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR version WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR hword_numpart WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR hword_part WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR hword_asciipart WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR numhword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR asciihword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR hword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR url_path WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR file WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR "float" WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR "int" WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.simple2
    ADD MAPPING FOR uint WITH simple;


ALTER TEXT SEARCH CONFIGURATION public.simple2 OWNER TO postgres;

SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: log; Type: TABLE; Schema: audit; Owner: postgres
--

CREATE UNLOGGED TABLE audit.log (
    id bigint NOT NULL,
    what text
);


ALTER TABLE audit.log OWNER TO postgres;

--
-- Name: log_id_seq; Type: SEQUENCE; Schema: audit; Owner: postgres
--

CREATE UNLOGGED SEQUENCE audit.log_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


ALTER SEQUENCE audit.log_id_seq OWNER TO postgres;

--
-- Name: log_id_seq; Type: SEQUENCE OWNED BY; Schema: audit; Owner: postgres
--

ALTER SEQUENCE audit.log_id_seq OWNED BY audit.log.id;


--
-- Name: accounts; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.accounts (
    id integer NOT NULL,
    uid uuid DEFAULT public.uuid_generate_v4(),
    user_id bigint,
    balance public.cents NOT NULL,
    contact public.email,
    state character varying(10),
    code text,
    CONSTRAINT accounts_state_check CHECK (((state)::text = ANY ((ARRAY['a'::character varying, 'b'::character varying])::text[])))
)
WITH (fillfactor='70', autovacuum_enabled='false');


ALTER TABLE public.accounts OWNER TO postgres;

--
-- Name: accounts_id_seq; Type: SEQUENCE; Schema: public; Owner: postgres
--

ALTER TABLE public.accounts ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.accounts_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: base; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.base (
    id integer NOT NULL,
    v integer,
    CONSTRAINT base_v_check CHECK ((v > 0))
);


ALTER TABLE public.base OWNER TO postgres;

--
-- Name: base_id_seq; Type: SEQUENCE; Schema: public; Owner: postgres
--

CREATE SEQUENCE public.base_id_seq
    AS integer
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


ALTER SEQUENCE public.base_id_seq OWNER TO postgres;

--
-- Name: base_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: postgres
--

ALTER SEQUENCE public.base_id_seq OWNED BY public.base.id;


--
-- Name: bookings; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.bookings (
    id integer NOT NULL,
    room integer,
    during tstzrange
);


ALTER TABLE public.bookings OWNER TO postgres;

--
-- Name: docs; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.docs (
    id integer NOT NULL,
    body text,
    tsv tsvector
);


ALTER TABLE public.docs OWNER TO postgres;

--
-- Name: events; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.events (
    id bigint NOT NULL,
    day date NOT NULL,
    account integer,
    kind text DEFAULT 'x'::text,
    CONSTRAINT events_kind_check CHECK ((kind <> ''::text))
)
PARTITION BY RANGE (day);


ALTER TABLE public.events OWNER TO postgres;

--
-- Name: events_a; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.events_a (
    id bigint NOT NULL,
    day date NOT NULL,
    account integer,
    kind text DEFAULT 'x'::text,
    CONSTRAINT events_kind_check CHECK ((kind <> ''::text))
);


ALTER TABLE public.events_a OWNER TO postgres;

--
-- Name: events_d; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.events_d (
    id bigint NOT NULL,
    day date NOT NULL,
    account integer,
    kind text DEFAULT 'x'::text,
    CONSTRAINT events_kind_check CHECK ((kind <> ''::text))
);


ALTER TABLE public.events_d OWNER TO postgres;

--
-- Name: events_id_seq; Type: SEQUENCE; Schema: public; Owner: postgres
--

ALTER TABLE public.events ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.events_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: posts; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.posts (
    id integer NOT NULL,
    body text,
    search tsvector GENERATED ALWAYS AS (to_tsvector('english'::regconfig, body)) STORED,
    n integer DEFAULT 0 NOT NULL,
    twice integer GENERATED ALWAYS AS ((n * 2)) STORED,
    path public.ltree
);
ALTER TABLE ONLY public.posts ALTER COLUMN body SET STATISTICS 500;
ALTER TABLE ONLY public.posts ALTER COLUMN body SET STORAGE EXTERNAL;

ALTER TABLE ONLY public.posts REPLICA IDENTITY FULL;


ALTER TABLE public.posts OWNER TO postgres;

--
-- Name: found; Type: VIEW; Schema: public; Owner: postgres
--

CREATE VIEW public.found AS
 SELECT posts.id
   FROM public.posts
  WHERE (posts.search @@ to_tsquery('x'::text));


ALTER VIEW public.found OWNER TO postgres;

--
-- Name: frozen; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.frozen (
    id integer
);


ALTER TABLE public.frozen OWNER TO postgres;

--
-- Name: kid; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.kid (
    w integer
)
INHERITS (public.base);


ALTER TABLE public.kid OWNER TO postgres;

--
-- Name: posts_id_seq; Type: SEQUENCE; Schema: public; Owner: postgres
--

CREATE SEQUENCE public.posts_id_seq
    AS integer
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


ALTER SEQUENCE public.posts_id_seq OWNER TO postgres;

--
-- Name: posts_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: postgres
--

ALTER SEQUENCE public.posts_id_seq OWNED BY public.posts.id;


--
-- Name: users; Type: TABLE; Schema: public; Owner: ddl_app
--

CREATE TABLE public.users (
    id bigint NOT NULL,
    email public.citext NOT NULL,
    name character varying(100) DEFAULT ''::character varying NOT NULL,
    role public."Role" DEFAULT 'USER'::public."Role" NOT NULL,
    prefs public.hstore,
    terms tsvector,
    tags character varying[] DEFAULT '{}'::character varying[],
    meta jsonb DEFAULT '{}'::jsonb NOT NULL,
    created_at timestamp(6) without time zone DEFAULT CURRENT_TIMESTAMP NOT NULL,
    token text DEFAULT encode(public.digest('a'::text, 'sha1'::text), 'hex'::text),
    nick text COLLATE public.ci
);


ALTER TABLE public.users OWNER TO ddl_app;

--
-- Name: TABLE users; Type: COMMENT; Schema: public; Owner: ddl_app
--

COMMENT ON TABLE public.users IS 'a';


--
-- Name: COLUMN users.email; Type: COMMENT; Schema: public; Owner: ddl_app
--

COMMENT ON COLUMN public.users.email IS 'b';


--
-- Name: rich; Type: VIEW; Schema: public; Owner: postgres
--

CREATE VIEW public.rich AS
 SELECT a.id,
    a.balance,
    u.name
   FROM (public.accounts a
     JOIN public.users u ON ((u.id = a.user_id)))
  WHERE (((a.balance)::integer > 10) AND ((a.state)::text = ANY ((ARRAY['a'::character varying, 'b'::character varying])::text[])));


ALTER VIEW public.rich OWNER TO postgres;

--
-- Name: secrets; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.secrets (
    id integer NOT NULL,
    who text
);

ALTER TABLE ONLY public.secrets FORCE ROW LEVEL SECURITY;


ALTER TABLE public.secrets OWNER TO postgres;

--
-- Name: sums; Type: MATERIALIZED VIEW; Schema: public; Owner: postgres
--

CREATE MATERIALIZED VIEW public.sums AS
 SELECT count(*) AS n
   FROM public.accounts
  WITH NO DATA;


ALTER MATERIALIZED VIEW public.sums OWNER TO postgres;

--
-- Name: tickets; Type: SEQUENCE; Schema: public; Owner: postgres
--

CREATE SEQUENCE public.tickets
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 20;


ALTER SEQUENCE public.tickets OWNER TO postgres;

--
-- Name: users_id_seq; Type: SEQUENCE; Schema: public; Owner: ddl_app
--

CREATE SEQUENCE public.users_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


ALTER SEQUENCE public.users_id_seq OWNER TO ddl_app;

--
-- Name: users_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: ddl_app
--

ALTER SEQUENCE public.users_id_seq OWNED BY public.users.id;


--
-- Name: events_a; Type: TABLE ATTACH; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.events ATTACH PARTITION public.events_a FOR VALUES FROM ('2020-01-01') TO ('2030-01-01');


--
-- Name: events_d; Type: TABLE ATTACH; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.events ATTACH PARTITION public.events_d DEFAULT;


--
-- Name: log id; Type: DEFAULT; Schema: audit; Owner: postgres
--

ALTER TABLE ONLY audit.log ALTER COLUMN id SET DEFAULT nextval('audit.log_id_seq'::regclass);


--
-- Name: base id; Type: DEFAULT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.base ALTER COLUMN id SET DEFAULT nextval('public.base_id_seq'::regclass);


--
-- Name: kid id; Type: DEFAULT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.kid ALTER COLUMN id SET DEFAULT nextval('public.base_id_seq'::regclass);


--
-- Name: posts id; Type: DEFAULT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.posts ALTER COLUMN id SET DEFAULT nextval('public.posts_id_seq'::regclass);


--
-- Name: users id; Type: DEFAULT; Schema: public; Owner: ddl_app
--

ALTER TABLE ONLY public.users ALTER COLUMN id SET DEFAULT nextval('public.users_id_seq'::regclass);


--
-- Data for Name: log; Type: TABLE DATA; Schema: audit; Owner: postgres
--

COPY audit.log (id, what) FROM stdin;
1	INSERT
\.


--
-- Data for Name: accounts; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.accounts (id, uid, user_id, balance, contact, state, code) FROM stdin;
1	121db24d-ded4-4a5e-bb89-919af1d45973	1	20	a@b	a	\N
\.


--
-- Data for Name: base; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.base (id, v) FROM stdin;
\.


--
-- Data for Name: bookings; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.bookings (id, room, during) FROM stdin;
\.


--
-- Data for Name: docs; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.docs (id, body, tsv) FROM stdin;
1	x	'x':1
\.


--
-- Data for Name: events_a; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.events_a (id, day, account, kind) FROM stdin;
1	2025-01-01	1	x
\.


--
-- Data for Name: events_d; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.events_d (id, day, account, kind) FROM stdin;
\.


--
-- Data for Name: frozen; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.frozen (id) FROM stdin;
\.


--
-- Data for Name: kid; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.kid (id, v, w) FROM stdin;
1	1	2
\.


--
-- Data for Name: posts; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.posts (id, body, n, path) FROM stdin;
1	hello	0	\N
\.


--
-- Data for Name: secrets; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.secrets (id, who) FROM stdin;
\.


--
-- Data for Name: users; Type: TABLE DATA; Schema: public; Owner: ddl_app
--

COPY public.users (id, email, name, role, prefs, terms, tags, meta, created_at, token, nick) FROM stdin;
1	A@b.c	it's\ta\\b\n	USER	"a"=>"1"	10.0.0.1	{}	{}	2026-12-26 02:35:53.923485	6c11723ef18aa945	\N
\.


--
-- Name: log_id_seq; Type: SEQUENCE SET; Schema: audit; Owner: postgres
--

SELECT pg_catalog.setval('audit.log_id_seq', 1, true);


--
-- Name: accounts_id_seq; Type: SEQUENCE SET; Schema: public; Owner: postgres
--

SELECT pg_catalog.setval('public.accounts_id_seq', 1, true);


--
-- Name: base_id_seq; Type: SEQUENCE SET; Schema: public; Owner: postgres
--

SELECT pg_catalog.setval('public.base_id_seq', 1, true);


--
-- Name: events_id_seq; Type: SEQUENCE SET; Schema: public; Owner: postgres
--

SELECT pg_catalog.setval('public.events_id_seq', 1, true);


--
-- Name: posts_id_seq; Type: SEQUENCE SET; Schema: public; Owner: postgres
--

SELECT pg_catalog.setval('public.posts_id_seq', 1, true);


--
-- Name: tickets; Type: SEQUENCE SET; Schema: public; Owner: postgres
--

SELECT pg_catalog.setval('public.tickets', 1, false);


--
-- Name: users_id_seq; Type: SEQUENCE SET; Schema: public; Owner: ddl_app
--

SELECT pg_catalog.setval('public.users_id_seq', 1, true);


--
-- Name: accounts accounts_code_key; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.accounts
    ADD CONSTRAINT accounts_code_key UNIQUE NULLS NOT DISTINCT (code);


--
-- Name: accounts accounts_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.accounts
    ADD CONSTRAINT accounts_pkey PRIMARY KEY (id);


--
-- Name: bookings bookings_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.bookings
    ADD CONSTRAINT bookings_pkey PRIMARY KEY (id);


--
-- Name: bookings bookings_room_during_excl; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.bookings
    ADD CONSTRAINT bookings_room_during_excl EXCLUDE USING gist (room WITH =, during WITH &&);


--
-- Name: docs docs_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.docs
    ADD CONSTRAINT docs_pkey PRIMARY KEY (id);


--
-- Name: events events_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.events
    ADD CONSTRAINT events_pkey PRIMARY KEY (id, day);


--
-- Name: events_a events_a_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.events_a
    ADD CONSTRAINT events_a_pkey PRIMARY KEY (id, day);


--
-- Name: events_d events_d_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.events_d
    ADD CONSTRAINT events_d_pkey PRIMARY KEY (id, day);


--
-- Name: posts posts_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.posts
    ADD CONSTRAINT posts_pkey PRIMARY KEY (id);

ALTER TABLE public.posts CLUSTER ON posts_pkey;


--
-- Name: secrets secrets_pkey; Type: CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.secrets
    ADD CONSTRAINT secrets_pkey PRIMARY KEY (id);


--
-- Name: users users_email_key; Type: CONSTRAINT; Schema: public; Owner: ddl_app
--

ALTER TABLE ONLY public.users
    ADD CONSTRAINT users_email_key UNIQUE (email);


--
-- Name: users users_pkey; Type: CONSTRAINT; Schema: public; Owner: ddl_app
--

ALTER TABLE ONLY public.users
    ADD CONSTRAINT users_pkey PRIMARY KEY (id);


--
-- Name: CONSTRAINT users_pkey ON users; Type: COMMENT; Schema: public; Owner: ddl_app
--

COMMENT ON CONSTRAINT users_pkey ON public.users IS 'e';


--
-- Name: events_kind_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE INDEX events_kind_idx ON ONLY public.events USING btree (kind);


--
-- Name: events_a_kind_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE INDEX events_a_kind_idx ON public.events_a USING btree (kind);


--
-- Name: events_d_kind_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE INDEX events_d_kind_idx ON public.events_d USING btree (kind);


--
-- Name: posts_n_id_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE INDEX posts_n_id_idx ON public.posts USING btree (n DESC NULLS LAST) INCLUDE (id) WITH (fillfactor='80') WHERE (n > 0);


--
-- Name: posts_path_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE INDEX posts_path_idx ON public.posts USING gist (path);


--
-- Name: posts_search_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE INDEX posts_search_idx ON public.posts USING gin (search);


--
-- Name: posts_to_tsvector_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE INDEX posts_to_tsvector_idx ON public.posts USING gin (to_tsvector('english'::regconfig, body));


--
-- Name: sums_n_idx; Type: INDEX; Schema: public; Owner: postgres
--

CREATE UNIQUE INDEX sums_n_idx ON public.sums USING btree (n);


--
-- Name: users_created_at_idx; Type: INDEX; Schema: public; Owner: ddl_app
--

CREATE INDEX users_created_at_idx ON public.users USING brin (created_at);


--
-- Name: users_lower_idx; Type: INDEX; Schema: public; Owner: ddl_app
--

CREATE INDEX users_lower_idx ON public.users USING btree (lower((name)::text) text_pattern_ops);


--
-- Name: users_meta_idx; Type: INDEX; Schema: public; Owner: ddl_app
--

CREATE INDEX users_meta_idx ON public.users USING gin (meta jsonb_path_ops);


--
-- Name: users_name_idx; Type: INDEX; Schema: public; Owner: ddl_app
--

CREATE INDEX users_name_idx ON public.users USING gin (name public.gin_trgm_ops);


--
-- Name: INDEX users_pkey; Type: COMMENT; Schema: public; Owner: ddl_app
--

COMMENT ON INDEX public.users_pkey IS 'c';


--
-- Name: users_tags_idx; Type: INDEX; Schema: public; Owner: ddl_app
--

CREATE INDEX users_tags_idx ON public.users USING gin (tags);


--
-- Name: events_a_kind_idx; Type: INDEX ATTACH; Schema: public; Owner: postgres
--

ALTER INDEX public.events_kind_idx ATTACH PARTITION public.events_a_kind_idx;


--
-- Name: events_a_pkey; Type: INDEX ATTACH; Schema: public; Owner: postgres
--

ALTER INDEX public.events_pkey ATTACH PARTITION public.events_a_pkey;


--
-- Name: events_d_kind_idx; Type: INDEX ATTACH; Schema: public; Owner: postgres
--

ALTER INDEX public.events_kind_idx ATTACH PARTITION public.events_d_kind_idx;


--
-- Name: events_d_pkey; Type: INDEX ATTACH; Schema: public; Owner: postgres
--

ALTER INDEX public.events_pkey ATTACH PARTITION public.events_d_pkey;


--
-- Name: st; Type: STATISTICS; Schema: public; Owner: postgres
--

CREATE STATISTICS public.st ON id, n FROM public.posts;


ALTER STATISTICS public.st OWNER TO postgres;

--
-- Name: frozen nodel; Type: RULE; Schema: public; Owner: postgres
--

CREATE RULE nodel AS
    ON DELETE TO public.frozen DO INSTEAD NOTHING;


--
-- Name: events note; Type: TRIGGER; Schema: public; Owner: postgres
--

CREATE TRIGGER note AFTER INSERT ON public.events FOR EACH ROW EXECUTE FUNCTION public.note();


--
-- Name: posts touch; Type: TRIGGER; Schema: public; Owner: postgres
--

CREATE TRIGGER touch BEFORE UPDATE ON public.posts FOR EACH ROW EXECUTE FUNCTION public.touch();


--
-- Name: docs tsv; Type: TRIGGER; Schema: public; Owner: postgres
--

CREATE TRIGGER tsv BEFORE INSERT OR UPDATE ON public.docs FOR EACH ROW EXECUTE FUNCTION tsvector_update_trigger('tsv', 'pg_catalog.english', 'body');


--
-- Name: accounts accounts_user_id_fkey; Type: FK CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE ONLY public.accounts
    ADD CONSTRAINT accounts_user_id_fkey FOREIGN KEY (user_id) REFERENCES public.users(id) ON DELETE CASCADE;


--
-- Name: events events_account_fkey; Type: FK CONSTRAINT; Schema: public; Owner: postgres
--

ALTER TABLE public.events
    ADD CONSTRAINT events_account_fkey FOREIGN KEY (account) REFERENCES public.accounts(id);


--
-- Name: secrets own; Type: POLICY; Schema: public; Owner: postgres
--

CREATE POLICY own ON public.secrets USING ((who = CURRENT_USER));


--
-- Name: secrets; Type: ROW SECURITY; Schema: public; Owner: postgres
--

ALTER TABLE public.secrets ENABLE ROW LEVEL SECURITY;

--
-- Name: pub; Type: PUBLICATION; Schema: -; Owner: postgres
--

CREATE PUBLICATION pub WITH (publish = 'insert, update, delete, truncate');


ALTER PUBLICATION pub OWNER TO postgres;

--
-- Name: pub posts; Type: PUBLICATION TABLE; Schema: public; Owner: postgres
--

ALTER PUBLICATION pub ADD TABLE ONLY public.posts;


--
-- Name: SCHEMA audit; Type: ACL; Schema: -; Owner: postgres
--

GRANT USAGE ON SCHEMA audit TO ddl_app;


--
-- Name: FUNCTION plus(a integer, b integer); Type: ACL; Schema: public; Owner: postgres
--

REVOKE ALL ON FUNCTION public.plus(a integer, b integer) FROM PUBLIC;


--
-- Name: TABLE posts; Type: ACL; Schema: public; Owner: postgres
--

GRANT SELECT ON TABLE public.posts TO ddl_app;


--
-- Name: COLUMN posts.n; Type: ACL; Schema: public; Owner: postgres
--

GRANT UPDATE(n) ON TABLE public.posts TO ddl_app;


--
-- Name: SEQUENCE tickets; Type: ACL; Schema: public; Owner: postgres
--

GRANT ALL ON SEQUENCE public.tickets TO ddl_app;


--
-- Name: DEFAULT PRIVILEGES FOR TABLES; Type: DEFAULT ACL; Schema: public; Owner: postgres
--

ALTER DEFAULT PRIVILEGES FOR ROLE postgres IN SCHEMA public GRANT SELECT ON TABLES TO ddl_app;


--
-- Name: sums; Type: MATERIALIZED VIEW DATA; Schema: public; Owner: postgres
--

REFRESH MATERIALIZED VIEW public.sums;


--
-- PostgreSQL database dump complete
--

\unrestrict lDs1be43xS0u8Zc4tHglgRDoRbTBdTdn7XMKFLCmrDjO07RySdcPPsdM3427eP3

