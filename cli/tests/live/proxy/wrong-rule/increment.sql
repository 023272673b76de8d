SELECT runs FROM job \gset
SELECT increment(:runs);
