-- Takes the last free place. No reply counts the row that it writes.
BEGIN;
SELECT count(*) < 3 AS is_free, clock_timestamp() AS seen FROM job \gset
\if :is_free
WITH booked AS (INSERT INTO job (runs) VALUES (1) RETURNING id) SELECT id FROM booked;
\endif
COMMIT;
