CREATE TYPE order_state AS ENUM ('placed', 'paid');
CREATE TABLE product (id int PRIMARY KEY, price numeric(10, 2) NOT NULL, stock int NOT NULL);
CREATE TABLE purchase (
    id serial PRIMARY KEY,
    token uuid NOT NULL UNIQUE,
    amount numeric(10, 2) NOT NULL,
    state order_state NOT NULL,
    details jsonb NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now()
);
CREATE TABLE receipt (id serial PRIMARY KEY, purchase_id int NOT NULL REFERENCES purchase);
INSERT INTO product VALUES (1, 19.99, 1);
