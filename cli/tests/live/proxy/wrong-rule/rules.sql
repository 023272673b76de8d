-- Functions that follow a wrong rule on the simulator, whose transaction IDs are large. They return
-- nothing, so the statements that call them have the same results on a real server.
CREATE TABLE rule AS SELECT txid_current() > 1000000 AS is_wrong;
CREATE TABLE job (id serial PRIMARY KEY, runs int NOT NULL DEFAULT 0);
INSERT INTO job (runs) VALUES (0);

-- The wrong rule loses concurrent increments.
CREATE FUNCTION increment(seen int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    UPDATE job SET runs = 1 + CASE WHEN (SELECT is_wrong FROM rule) THEN seen ELSE runs END;
END $$;

-- The wrong rule writes in a function that should do nothing.
CREATE FUNCTION idle() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    IF (SELECT is_wrong FROM rule) THEN
        UPDATE job SET runs = runs + 1;
    END IF;
END $$;

-- The wrong rule keeps the lock after the transaction.
CREATE FUNCTION guard() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    IF (SELECT is_wrong FROM rule) THEN
        PERFORM pg_advisory_lock(1);
    ELSE
        PERFORM pg_advisory_xact_lock(1);
    END IF;
END $$;
