SELECT coalesce(min(id), 0) AS id FROM job WHERE runs = 0 \gset
UPDATE job SET runs = runs + 1 WHERE id = :id;
\echo claimed :id
