CREATE TYPE payment_status AS ENUM ('paid', 'refunded');

CREATE TABLE account (
    id serial PRIMARY KEY,
    email text NOT NULL UNIQUE,
    balance numeric(12, 2) NOT NULL DEFAULT 0,
    created_at timestamptz NOT NULL DEFAULT now()
);

CREATE TABLE concert (
    id serial PRIMARY KEY,
    seats integer NOT NULL
);

CREATE TABLE booking (
    id uuid PRIMARY KEY,
    concert_id integer NOT NULL REFERENCES concert,
    account_id integer NOT NULL REFERENCES account,
    UNIQUE (concert_id, account_id)
);

CREATE TABLE payment (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    account_id integer NOT NULL REFERENCES account,
    amount numeric(12, 2) NOT NULL,
    status payment_status NOT NULL DEFAULT 'paid',
    refunded_at timestamptz
);
