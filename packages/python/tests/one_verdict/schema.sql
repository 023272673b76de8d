CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL, version int NOT NULL);
CREATE TABLE api_key (id int PRIMARY KEY, token text NOT NULL);
CREATE TABLE conflict (id serial PRIMARY KEY, account_id int NOT NULL, reason text NOT NULL);
CREATE TABLE counter (id int PRIMARY KEY, value int NOT NULL);
CREATE TABLE invoice (id int PRIMARY KEY, paid boolean NOT NULL);
CREATE TABLE job (id int PRIMARY KEY, state text NOT NULL);
CREATE TABLE login_code (id int PRIMARY KEY, used boolean NOT NULL);
CREATE TABLE member (id serial PRIMARY KEY, email text NOT NULL UNIQUE);
CREATE TABLE note (
    id serial PRIMARY KEY,
    public_id uuid NOT NULL DEFAULT gen_random_uuid(),
    created timestamptz NOT NULL DEFAULT now(),
    edit_token text NOT NULL
);
CREATE TABLE outbox (id int PRIMARY KEY, attempts int NOT NULL, sent boolean NOT NULL);
CREATE TABLE redemption (id serial PRIMARY KEY, coupon text NOT NULL);
CREATE TABLE wallet (id int PRIMARY KEY, balance int NOT NULL);

INSERT INTO account VALUES (1, 100, 0), (2, 100, 0);
INSERT INTO api_key VALUES (1, '9f2c4e7a1b8d3f605a7c9e1b2d4f6a80');
INSERT INTO counter VALUES (1, 40);
INSERT INTO invoice VALUES (1, false);
INSERT INTO job VALUES (1, 'ready'), (2, 'ready');
INSERT INTO login_code VALUES (1, false);
INSERT INTO outbox VALUES (1, 0, false);
INSERT INTO wallet VALUES (1, 100);
